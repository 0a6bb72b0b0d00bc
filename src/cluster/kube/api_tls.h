// TLS for connections to the API server, with OpenSSL.
#pragma once

#include <string>

#include "base/result.h"
#include "kube/api_access.h"
#include "kube/api_client.h"

struct bufferevent;
struct ssl_st;

namespace ndp::kube {

// For one connection; a new one needs a new object. The caller frees it (SSL_free). Reads the CA's
// file.
Result<ssl_st*> NewTls(const ApiAccess& access);

// What TLS says about a connection that has failed, such as a wrong certificate. ok(): nothing.
ApiResponse TlsProblem(bufferevent* connection, const ApiAccess& access);

}  // namespace ndp::kube
