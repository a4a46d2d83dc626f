// Mutual TLS for the clients of etcd and ZooKeeper.
#pragma once
#include <openssl/ssl.h>
#include <sys/socket.h>

#include <array>
#include <memory>
#include <string_view>

#include "client.h"

// One connection's cipher. Only the handshake does I/O. Not thread-safe.
class Tls {
 public:
  // `identity` is a PEM file with a key and a self-signed certificate, which the server also has.
  explicit Tls(const std::string& identity) {
    const std::unique_ptr<SSL_CTX, void (*)(SSL_CTX*)> context(SSL_CTX_new(TLS_client_method()),
                                                               SSL_CTX_free);
    const char* path = identity.c_str();
    if (SSL_CTX_use_certificate_chain_file(context.get(), path) != 1 ||
        SSL_CTX_use_PrivateKey_file(context.get(), path, SSL_FILETYPE_PEM) != 1 ||
        SSL_CTX_load_verify_locations(context.get(), path, nullptr) != 1)
      fail("cannot read " + identity);
    SSL_CTX_set_verify(context.get(), SSL_VERIFY_PEER, nullptr);
    ssl_.reset(SSL_new(context.get()));
    // gRPC requires the client to offer HTTP/2. ZooKeeper ignores the offer.
    constexpr unsigned char kProtocols[] = {2, 'h', '2'};
    SSL_set_alpn_protos(ssl_.get(), kProtocols, sizeof kProtocols);
  }

  bool shake_hands(int socket) {
    SSL_set_fd(ssl_.get(), socket);
    const bool has_succeeded = SSL_connect(ssl_.get()) == 1;
    SSL_set_bio(ssl_.get(), BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
    return has_succeeded;
  }

  void encrypt(std::string& bytes) {
    SSL_write(ssl_.get(), bytes.data(), bytes.size());
    BIO* records = SSL_get_wbio(ssl_.get());
    bytes.resize(BIO_ctrl_pending(records));
    BIO_read(records, bytes.data(), bytes.size());
  }

  // Appends the contents of the records that `received` completes.
  void decrypt(std::string_view received, std::string& out) {
    BIO_write(SSL_get_rbio(ssl_.get()), received.data(), received.size());
    std::array<char, 16384> buffer;
    for (int count; (count = SSL_read(ssl_.get(), buffer.data(), buffer.size())) > 0;)
      out.append(buffer.data(), count);
  }

 private:
  std::unique_ptr<SSL, void (*)(SSL*)> ssl_{nullptr, SSL_free};
};
