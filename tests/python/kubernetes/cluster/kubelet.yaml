apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { x509: { clientCAFile: /etc/kubernetes/pki/ca.crt } }
authorization: { mode: AlwaysAllow }
clusterDNS: [10.87.0.254]
clusterDomain: cluster.local
resolvConf: ""
# The rest keeps the kubelet from managing the host.
cgroupsPerQOS: false
enforceNodeAllocatable: []
evictionHard: { nodefs.available: 0% }
failSwapOn: false
featureGates: { KubeletInUserNamespace: true }
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
maxOpenFiles: 20000
oomScoreAdj: 0
protectKernelDefaults: true
