// An API server for tests, on the loop of the test. The test writes the answers as they go over the
// wire.
//
//   FakeApiServer server(*loop, MakeCertificate());
//   server.answer = [](const std::string& request) { return HttpAnswer(200, R"({"a": 1})"); };
//   ApiClient api(*loop, clock, server.access(), {});
#pragma once

#include <arpa/inet.h>
#include <event2/buffer.h>
#include <event2/bufferevent_ssl.h>
#include <event2/listener.h>
#include <fmt/format.h>
#include <gtest/gtest.h>
#include <netinet/tcp.h>
#include <openssl/evp.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

#include <algorithm>
#include <cstdlib>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "kube/api_access.h"
#include "os/event_loop.h"
#include "os/process.h"

namespace ndp::kube {

struct TestCertificate {
  std::string certificate, key;  // PEM
};

// Signed by itself. Names as in openssl's configuration; `days` from now on, which can be negative.
inline TestCertificate MakeCertificate(const char* names = "IP:127.0.0.1", int days = 1) {
  constexpr int kDay = 24 * 60 * 60;
  const std::unique_ptr<EVP_PKEY, decltype(&EVP_PKEY_free)> key(
      EVP_PKEY_Q_keygen(nullptr, nullptr, "EC", "P-256"), &EVP_PKEY_free);
  const std::unique_ptr<X509, decltype(&X509_free)> made(X509_new(), &X509_free);
  X509_set_version(made.get(), X509_VERSION_3);
  ASN1_INTEGER_set(X509_get_serialNumber(made.get()), 1);
  X509_gmtime_adj(X509_getm_notBefore(made.get()), -30L * kDay);
  X509_gmtime_adj(X509_getm_notAfter(made.get()), long{days} * kDay);
  X509_NAME* name = X509_get_subject_name(made.get());
  X509_NAME_add_entry_by_txt(name, "CN", MBSTRING_ASC,
                             reinterpret_cast<const unsigned char*>("test"), -1, -1, 0);
  X509_set_issuer_name(made.get(), name);
  X509_set_pubkey(made.get(), key.get());
  X509V3_CTX context;
  X509V3_set_ctx(&context, made.get(), made.get(), nullptr, nullptr, 0);
  X509_EXTENSION* extension = X509V3_EXT_conf_nid(nullptr, &context, NID_subject_alt_name, names);
  X509_add_ext(made.get(), extension, -1);
  X509_EXTENSION_free(extension);
  EXPECT_NE(X509_sign(made.get(), key.get(), EVP_sha256()), 0);

  const auto text = [](const auto& write) {
    const std::unique_ptr<BIO, decltype(&BIO_free)> bio(BIO_new(BIO_s_mem()), &BIO_free);
    write(bio.get());
    std::string pem(BIO_ctrl_pending(bio.get()), '\0');
    BIO_read(bio.get(), pem.data(), static_cast<int>(pem.size()));
    return pem;
  };
  return {.certificate = text([&](BIO* to) { PEM_write_bio_X509(to, made.get()); }),
          .key = text([&](BIO* to) {
            PEM_write_bio_PrivateKey(to, key.get(), nullptr, nullptr, 0, nullptr, nullptr);
          })};
}

inline std::string HttpAnswer(int status, std::string_view body, std::string_view headers = "") {
  return fmt::format("HTTP/1.1 {} Reason\r\n{}Content-Length: {}\r\n\r\n{}", status, headers,
                     body.size(), body);
}

// The beginning of an answer without an end, and its parts.
inline constexpr std::string_view kStream = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
inline constexpr std::string_view kStreamEnd = "0\r\n\r\n";
inline std::string StreamPart(std::string_view text) {
  return fmt::format("{:x}\r\n{}\r\n", text.size(), text);
}

class FakeApiServer {
 public:
  // Without a certificate it speaks HTTP without TLS.
  explicit FakeApiServer(os::EventLoop& loop, std::optional<TestCertificate> certificate = {})
      : loop_(loop), certificate_(std::move(certificate)) {
    os::BlockSignals({SIGPIPE});
    if (certificate_) {
      context_ = SSL_CTX_new(TLS_server_method());
      const std::unique_ptr<BIO, decltype(&BIO_free)> certificate_pem(
          BIO_new_mem_buf(certificate_->certificate.data(), -1), &BIO_free);
      const std::unique_ptr<BIO, decltype(&BIO_free)> key_pem(
          BIO_new_mem_buf(certificate_->key.data(), -1), &BIO_free);
      X509* x509 = PEM_read_bio_X509(certificate_pem.get(), nullptr, nullptr, nullptr);
      EVP_PKEY* key = PEM_read_bio_PrivateKey(key_pem.get(), nullptr, nullptr, nullptr);
      EXPECT_EQ(SSL_CTX_use_certificate(context_, x509), 1);
      EXPECT_EQ(SSL_CTX_use_PrivateKey(context_, key), 1);
      X509_free(x509);
      EVP_PKEY_free(key);
      // Every certificate of a client will do.
      SSL_CTX_set_verify(context_, SSL_VERIFY_PEER, [](int, X509_STORE_CTX*) { return 1; });
    }
    sockaddr_in name{};
    name.sin_family = AF_INET;
    name.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    listener_ = evconnlistener_new_bind(
        static_cast<event_base*>(loop.native()),
        [](evconnlistener*, int fd, sockaddr*, int, void* self) {
          static_cast<FakeApiServer*>(self)->OnConnection(fd);
        },
        this, LEV_OPT_CLOSE_ON_FREE | LEV_OPT_REUSEABLE, -1, reinterpret_cast<sockaddr*>(&name),
        sizeof name);
    EXPECT_NE(listener_, nullptr);
    socklen_t size = sizeof name;
    getsockname(evconnlistener_get_fd(listener_), reinterpret_cast<sockaddr*>(&name), &size);
    port_ = ntohs(name.sin_port);
  }
  ~FakeApiServer() {
    StopListening();
    while (!clients_.empty()) Drop(clients_.back());
    SSL_CTX_free(context_);
  }
  FakeApiServer(const FakeApiServer&) = delete;
  FakeApiServer& operator=(const FakeApiServer&) = delete;

  ApiAccess access() const {
    return {.host = "127.0.0.1",
            .port = port_,
            .tls = certificate_.has_value(),
            .ca = certificate_ ? certificate_->certificate : ""};
  }

  // Gets the request with its headers and body.
  std::function<std::string(const std::string& request)> answer = [](const std::string&) {
    return HttpAnswer(200, "{}");
  };
  bool close_after_answer = false;    // without TLS's close_notify
  std::vector<std::string> requests;  // all of them
  int connections = 0;                // since the start
  bool client_had_certificate = false;
  std::size_t open_connections() const { return clients_.size(); }

  // To the client that has connected last.
  void Write(std::string_view text) {
    evbuffer_add(Output(clients_.back()), text.data(), text.size());
  }
  void Close() { Drop(clients_.back()); }
  void StopListening() {
    if (listener_ != nullptr) evconnlistener_free(std::exchange(listener_, nullptr));
  }

 private:
  static evbuffer* Output(bufferevent* client) { return bufferevent_get_output(client); }

  void OnConnection(int fd) {
    ++connections;
    const int on = 1;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);  // each answer goes out at once
    auto* base = static_cast<event_base*>(loop_.native());
    bufferevent* client = certificate_ ? bufferevent_openssl_socket_new(base, fd, SSL_new(context_),
                                                                        BUFFEREVENT_SSL_ACCEPTING,
                                                                        BEV_OPT_CLOSE_ON_FREE)
                                       : bufferevent_socket_new(base, fd, BEV_OPT_CLOSE_ON_FREE);
    clients_.push_back(client);
    bufferevent_setcb(
        client,
        [](bufferevent* from, void* self) { static_cast<FakeApiServer*>(self)->OnData(from); },
        [](bufferevent* from, void* self) {
          if (static_cast<FakeApiServer*>(self)->close_after_answer) {
            static_cast<FakeApiServer*>(self)->Drop(from);
          }
        },
        [](bufferevent* from, short what, void* self) {
          if ((what & BEV_EVENT_CONNECTED) == 0) static_cast<FakeApiServer*>(self)->Drop(from);
        },
        this);
    bufferevent_enable(client, EV_READ | EV_WRITE);
  }

  void OnData(bufferevent* client) {
    evbuffer* input = bufferevent_get_input(client);
    std::string text(evbuffer_get_length(input), '\0');
    evbuffer_copyout(input, text.data(), text.size());
    const std::size_t headers = text.find("\r\n\r\n");
    if (headers == std::string::npos) return;
    const std::size_t length = text.find("Content-Length: ");
    const std::size_t body =
        length < headers ? std::strtoul(text.c_str() + length + 16, nullptr, 10) : 0;
    if (text.size() < headers + 4 + body) return;
    evbuffer_drain(input, text.size());
    requests.push_back(text);
    SSL* tls = certificate_ ? bufferevent_openssl_get_ssl(client) : nullptr;
    client_had_certificate = tls != nullptr && SSL_get0_peer_certificate(tls) != nullptr;
    const std::string reply = answer(text);
    evbuffer_add(Output(client), reply.data(), reply.size());
  }

  void Drop(bufferevent* client) {
    std::erase(clients_, client);
    bufferevent_free(client);
  }

  os::EventLoop& loop_;
  const std::optional<TestCertificate> certificate_;
  SSL_CTX* context_ = nullptr;
  evconnlistener* listener_ = nullptr;
  std::uint16_t port_ = 0;
  std::vector<bufferevent*> clients_;
};

}  // namespace ndp::kube
