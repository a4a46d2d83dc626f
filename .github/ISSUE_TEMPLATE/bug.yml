name: Bug report
description: Tenure does not behave as documented. To report a vulnerability, see SECURITY.md.
labels: [bug]
body:
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: State whether an acknowledged write was lost, or a lock had two holders.
    validations:
      required: true
  - type: textarea
    id: reproduction
    attributes:
      label: Steps to reproduce
  - type: textarea
    id: environment
    attributes:
      label: Environment
      description: The output of `tenure version`, the API that you use, and the operating system.
    validations:
      required: true
  - type: textarea
    id: diagnostics
    attributes:
      label: Status, events and logs
      description: The output of `tenure status --json` and `tenure events`. Remove any secrets.
      render: text
