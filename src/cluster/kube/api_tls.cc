#include "kube/api_tls.h"

#include <event2/bufferevent_ssl.h>
#include <fmt/format.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

#include <cstdlib>
#include <memory>

#include "os/host_fs.h"

namespace ndp::kube {
namespace {

template <auto Free>
struct SslFreer {
  void operator()(auto* object) const { Free(object); }
};
using SslContext = std::unique_ptr<SSL_CTX, SslFreer<SSL_CTX_free>>;
using SslBio = std::unique_ptr<BIO, SslFreer<BIO_free>>;
using SslCertificate = std::unique_ptr<X509, SslFreer<X509_free>>;
using SslKey = std::unique_ptr<EVP_PKEY, SslFreer<EVP_PKEY_free>>;

SslBio OpenPem(const std::string& pem) {
  return SslBio(BIO_new_mem_buf(pem.data(), static_cast<int>(pem.size())));
}

// Null at the end.
SslCertificate NextCertificate(const SslBio& pem) {
  return SslCertificate(PEM_read_bio_X509(pem.get(), nullptr, nullptr, nullptr));
}

// OpenSSL is linked in and knows only Debian's place, but the program is copied to other systems.
void TrustSystem(SSL_CTX* context) {
  SSL_CTX_set_default_verify_paths(context);  // also SSL_CERT_FILE and SSL_CERT_DIR
  if (std::getenv("SSL_CERT_FILE") != nullptr) return;
  for (const char* file :
       {"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt",
        "/etc/ssl/ca-bundle.pem", "/etc/pki/tls/cacert.pem",
        "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/ssl/cert.pem"}) {
    if (SSL_CTX_load_verify_file(context, file) == 1) break;
  }
  ERR_clear_error();
}

Status TrustCa(SSL_CTX* context, const ApiAccess& access) {
  std::string pem = access.ca;
  if (!access.ca_file.empty()) {
    NDP_TRY(pem, os::HostFs().Read(access.ca_file.string()).Context("certificate of the CA"));
  } else if (pem.empty()) {
    TrustSystem(context);
    return {};
  }
  const SslBio bio = OpenPem(pem);
  int count = 0;
  while (const SslCertificate certificate = NextCertificate(bio)) {
    count += X509_STORE_add_cert(SSL_CTX_get_cert_store(context), certificate.get());
  }
  if (count > 0) return {};
  return Error(Code::kInvalidArgument,
               fmt::format("certificate of the CA: expected PEM{}{}",
                           access.ca_file.empty() ? "" : " in ", access.ca_file.string()));
}

Status UseClientCertificate(SSL_CTX* context, const ApiAccess& access) {
  if (access.certificate.empty()) return {};
  const auto newest = [](const std::filesystem::path& file, const std::string& at_start) {
    return file.empty() ? at_start : os::HostFs().Read(file.string()).value_or(at_start);
  };
  const std::string certificate_pem = newest(access.certificate_file, access.certificate);
  const std::string key_pem = newest(access.key_file, access.key);
  const SslBio bio = OpenPem(certificate_pem);
  const SslCertificate first = NextCertificate(bio);
  // The empty password keeps OpenSSL from asking for one on the terminal.
  std::string password;
  const SslKey key(
      PEM_read_bio_PrivateKey(OpenPem(key_pem).get(), nullptr, nullptr, password.data()));
  if (!first || !key || SSL_CTX_use_certificate(context, first.get()) != 1 ||
      SSL_CTX_use_PrivateKey(context, key.get()) != 1) {
    return Error(Code::kInvalidArgument,
                 "the client certificate and its key are not valid, or do not fit together");
  }
  while (SslCertificate next = NextCertificate(bio)) {
    SSL_CTX_add0_chain_cert(context, next.release());
  }
  return {};
}

const std::string& NameInCertificate(const ApiAccess& access) {
  return access.server_name.empty() ? access.host : access.server_name;
}

}  // namespace

Result<SSL*> NewTls(const ApiAccess& access) {
  OPENSSL_init_ssl(OPENSSL_INIT_NO_LOAD_CONFIG, nullptr);
  const SslContext context(SSL_CTX_new(TLS_client_method()));
  NDP_CHECK(context != nullptr);
  SSL_CTX_set_min_proto_version(context.get(), TLS1_2_VERSION);
  SSL_CTX_set_mode(context.get(), SSL_MODE_RELEASE_BUFFERS);
  SSL_CTX_set_session_cache_mode(context.get(), SSL_SESS_CACHE_OFF);
  if (!access.insecure) {
    SSL_CTX_set_verify(context.get(), SSL_VERIFY_PEER, nullptr);
    NDP_TRY(TrustCa(context.get(), access));
  }
  NDP_TRY(UseClientCertificate(context.get(), access));

  SSL* const tls = SSL_new(context.get());
  NDP_CHECK(tls != nullptr);
  // As Go's clients: a CA in the file need not be a root, and only the alternative names count.
  X509_VERIFY_PARAM* checks = SSL_get0_param(tls);
  X509_VERIFY_PARAM_set_flags(checks, X509_V_FLAG_PARTIAL_CHAIN);
  X509_VERIFY_PARAM_set_hostflags(checks, X509_CHECK_FLAG_NEVER_CHECK_SUBJECT);
  const std::string& name = NameInCertificate(access);
  if (X509_VERIFY_PARAM_set1_ip_asc(checks, name.c_str()) != 1) {
    X509_VERIFY_PARAM_set1_host(checks, name.c_str(), name.size());
    // SSL_set_tlsext_host_name without its C cast.
    SSL_ctrl(tls, SSL_CTRL_SET_TLSEXT_HOSTNAME, TLSEXT_NAMETYPE_host_name,
             const_cast<char*>(name.c_str()));
  }
  return tls;
}

ApiResponse TlsProblem(bufferevent* connection, const ApiAccess& access) {
  const SSL* tls = bufferevent_openssl_get_ssl(connection);
  if (tls == nullptr) return {};
  const long verdict = SSL_get_verify_result(tls);
  if (verdict != X509_V_OK && !access.insecure) {
    const std::string subject = "the certificate of " + access.address();
    switch (verdict) {
      case X509_V_ERR_HOSTNAME_MISMATCH:
      case X509_V_ERR_IP_ADDRESS_MISMATCH:
        return {.error = fmt::format("{} is not for {}", subject, NameInCertificate(access))};
      case X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT:
      case X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN:
      case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT:
      case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY:
      case X509_V_ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE:
        return {.error =
                    fmt::format("{} is not signed by the CA{}{}", subject,
                                access.ca_file.empty() ? "" : " in ", access.ca_file.string())};
      default:
        return {.error = fmt::format("{} is refused: {}", subject,
                                     X509_verify_cert_error_string(verdict))};
    }
  }
  while (const unsigned long error = bufferevent_get_openssl_error(connection)) {
    if (ERR_GET_LIB(error) != ERR_LIB_SSL) continue;
    switch (ERR_GET_REASON(error)) {
      case SSL_R_UNEXPECTED_EOF_WHILE_READING:
        return {.error = access.address() + " closed the connection", .cut_off = true};
      case SSL_R_WRONG_VERSION_NUMBER:
        return {.error = access.address() + " does not speak TLS"};
      default:
        const char* reason = ERR_reason_error_string(error);
        return {.error =
                    fmt::format("TLS with {} failed: {}", access.address(),
                                reason != nullptr ? reason : fmt::format("error {:#x}", error))};
    }
  }
  return {};
}

}  // namespace ndp::kube
