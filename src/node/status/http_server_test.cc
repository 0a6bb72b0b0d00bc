#include "status/http_server.h"

#include <arpa/inet.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include <filesystem>

#include "base/metrics.h"
#include "os/unix_socket.h"
#include "testing/result_matchers.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::status {
namespace {

using testing::AllOf;
using testing::EndsWith;
using testing::HasSubstr;
using testing::Not;
using testing::StartsWith;

config::ListenAddress At(const std::string& host, int port) {
  return {.host = host, .port = static_cast<std::uint16_t>(port)};
}

class HttpServerTest : public testing::Test {
 protected:
  void SetUp() override {
    auto server = HttpServer::Open(*loop_, At("127.0.0.1", 0), MakeSources());
    ASSERT_THAT(server, IsOk());
    server_ = std::move(*server);
  }

  Sources MakeSources() {
    return {.live = [this](const std::function<void()>& done) { live_(done); },
            .ready = [this] { return ready_; },
            .metrics = [this] { return registry_.Text(); },
            .status = [] { return doc::MapOf({{"details", true}}); },
            .page = [] { return report::NodeReport{.version = "1.2.3"}; },
            .local_page = [] { return report::NodeReport{.version = "with-names"}; },
            .live_limit = std::chrono::milliseconds(20)};
  }

  os::UniqueFd Connect(std::uint32_t from = INADDR_LOOPBACK) const {
    os::UniqueFd fd(socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    sockaddr_in name{};
    name.sin_family = AF_INET;
    name.sin_addr.s_addr = htonl(from);
    EXPECT_EQ(bind(fd.get(), reinterpret_cast<sockaddr*>(&name), sizeof name), 0);
    name.sin_port = htons(static_cast<std::uint16_t>(server_->port()));
    name.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    EXPECT_EQ(connect(fd.get(), reinterpret_cast<sockaddr*>(&name), sizeof name), 0);
    return fd;
  }
  // Sends the request and returns everything until the server closes.
  std::string Talk(const os::UniqueFd& fd, const std::string& request) {
    EXPECT_EQ(send(fd.get(), request.data(), request.size(), MSG_NOSIGNAL),
              static_cast<ssize_t>(request.size()));
    std::string answer;
    bool closed = false;
    auto watch = loop_->Watch(fd.get(), os::EventLoop::Ready::kRead, [&] {
      char buffer[4096];
      const ssize_t size = read(fd.get(), buffer, sizeof buffer);
      if (size <= 0) {
        closed = true;
      } else {
        answer.append(buffer, static_cast<std::size_t>(size));
      }
    });
    EXPECT_TRUE(RunUntil(*loop_, [&] { return closed; }));
    return answer;
  }
  std::string Request(const std::string& method, const std::string& path) {
    return Talk(Connect(),
                method + " " + path + " HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
  }
  std::string Get(const std::string& path) { return Request("GET", path); }

  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  metrics::Registry registry_;
  std::function<void(std::function<void()>)> live_ = [](const std::function<void()>& done) {
    done();
  };
  Status ready_;
  std::unique_ptr<HttpServer> server_;
};

TEST_F(HttpServerTest, ReadyzSaysWhyNot) {
  EXPECT_THAT(Get("/readyz"), AllOf(StartsWith("HTTP/1.1 200 OK"), EndsWith("\r\n\r\nok\n")));
  ready_ = Error(Code::kUnavailable, "nvidia.com/gpu is not registered");
  EXPECT_THAT(Get("/readyz?verbose"),
              AllOf(StartsWith("HTTP/1.1 503 "), EndsWith("nvidia.com/gpu is not registered\n")));
}

TEST_F(HttpServerTest, OnlyALoopbackClientThatAddressesLocalhostGetsTheLocalPage) {
  struct Row {
    std::uint32_t from;
    std::string path, headers;
    bool is_local;
  };
  const Row rows[] = {
      {INADDR_LOOPBACK, "/", "Host: localhost:9440\r\n", true},
      {INADDR_LOOPBACK, "/?a", "Accept: */*\r\nHOST:LocalHost\r\n", true},
      {INADDR_LOOPBACK, "/", "Host: 127.0.0.1:80\r\n", true},
      {INADDR_LOOPBACK, "/", "Host: [::1]:9440\r\n", true},
      {INADDR_LOOPBACK, "/", "Host: [::1]\r\n", true},
      {INADDR_LOOPBACK, "/", "Host: localhost.example:9440\r\n", false},
      {INADDR_LOOPBACK, "/", "X-Host: localhost:9440\r\nHost: site.example\r\n", false},
      {INADDR_LOOPBACK, "/?local", "", false},
      {INADDR_LOOPBACK + 5, "/?local", "Host: localhost:9440\r\n", false}};
  for (const Row& row : rows) {
    EXPECT_THAT(Talk(Connect(row.from), "GET " + row.path + " HTTP/1.1\r\n" + row.headers + "\r\n"),
                HasSubstr(row.is_local ? "with-names" : "1.2.3"))
        << row.headers;
  }
}

TEST_F(HttpServerTest, OnlyARelayGetsTheLocalPageThroughAUnixSocket) {
  const TempDir directory;
  const std::string path = directory / "web.sock";
  const auto server = HttpServer::Open(*loop_, {.unix_path = path}, MakeSources());
  ASSERT_THAT(server, IsOk());
  const auto ask = [&](const char* request) {
    return Talk(os::ConnectUnix(path).value(), request);
  };
  EXPECT_THAT(ask("GET /?local HTTP/1.1\r\n\r\n"), HasSubstr("with-names"));
  EXPECT_THAT(ask("GET / HTTP/1.1\r\n\r\n"), HasSubstr("1.2.3"));
  EXPECT_THAT(ask("GET /?local HTTP/1.1\r\nHost: localhost:9440\r\n\r\n"), HasSubstr("1.2.3"));
}

TEST_F(HttpServerTest, LivezWaitsForALateAnswer) {
  std::function<void()> answer;
  os::EventLoop::Handle later;
  live_ = [&](std::function<void()> done) {
    answer = std::move(done);
    later = loop_->After(std::chrono::milliseconds(1), [&] { answer(); });
  };
  EXPECT_THAT(Get("/livez"), StartsWith("HTTP/1.1 200 OK"));
}

TEST_F(HttpServerTest, LivezFailsIfAThreadDoesNotAnswerInTime) {
  std::function<void()> answer;
  live_ = [&](std::function<void()> done) { answer = std::move(done); };
  EXPECT_THAT(Get("/livez"),
              AllOf(StartsWith("HTTP/1.1 503 "), HasSubstr("a thread does not answer")));
  answer();  // too late, and harmless
  server_.reset();
  answer();
}

TEST_F(HttpServerTest, AServerMayEndWhileLivezWaits) {
  std::function<void()> answer;
  live_ = [&](std::function<void()> done) { answer = std::move(done); };
  const os::UniqueFd client = Connect();
  ASSERT_GT(send(client.get(), "GET /livez HTTP/1.1\r\n\r\n", 23, 0), 0);
  ASSERT_TRUE(RunUntil(*loop_, [&] { return answer != nullptr; }));
  server_.reset();
  answer();
  EXPECT_EQ(server_, nullptr);
}

TEST_F(HttpServerTest, MetricsHavePrometheusContentType) {
  registry_.AddCounter("c_total", "C.").Increment();
  EXPECT_THAT(Get("/metrics"), AllOf(HasSubstr("Content-Type: text/plain; version=0.0.4"),
                                     HasSubstr("\nc_total 1\n")));
}

TEST_F(HttpServerTest, StatusIsJsonAndAPage) {
  EXPECT_THAT(Get("/status.json"), AllOf(HasSubstr("Content-Type: application/json"),
                                         HasSubstr("\"details\": true"), EndsWith("}\n")));
  EXPECT_THAT(Get("/"), AllOf(HasSubstr("Content-Type: text/html"), HasSubstr("1.2.3")));
}

// The page has one script and one style sheet, and no other may run.
TEST_F(HttpServerTest, ThePageAllowsOnlyItsOwnScript) {
  const std::string page = Get("/");
  const std::size_t at = page.find("script-src 'nonce-") + 18;
  const std::string nonce = page.substr(at, page.find('\'', at) - at);
  EXPECT_EQ(nonce.size(), 32U);
  EXPECT_THAT(page, AllOf(HasSubstr("default-src 'none'"), Not(HasSubstr("unsafe")),
                          HasSubstr("<script nonce=\"" + nonce + "\">")));
  EXPECT_THAT(Get("/"), Not(HasSubstr(nonce)));
  EXPECT_THAT(Get("/status.json"), Not(HasSubstr("nonce")));
}

TEST_F(HttpServerTest, HeadHasNoBody) {
  EXPECT_THAT(Request("HEAD", "/readyz"),
              AllOf(StartsWith("HTTP/1.1 200 OK"), HasSubstr("Content-Length: 3\r\n"),
                    EndsWith("\r\n\r\n")));
}

TEST_F(HttpServerTest, OtherMethodsAndPathsAreRefused) {
  EXPECT_THAT(Request("POST", "/readyz"),
              AllOf(StartsWith("HTTP/1.1 405 "), HasSubstr("Allow: GET, HEAD")));
  EXPECT_THAT(Request("DELETE", "/"), StartsWith("HTTP/1.1 405 "));
  EXPECT_THAT(Get("/etc/passwd"), AllOf(StartsWith("HTTP/1.1 404 "), HasSubstr("/status.json")));
}

TEST_F(HttpServerTest, HeadersBeyondTheLimitAndGarbageAreRefused) {
  EXPECT_THAT(
      Talk(Connect(), "GET /readyz HTTP/1.1\r\nX: " + std::string(20'000, 'x') + "\r\n\r\n"),
      StartsWith("HTTP/1.1 431 "));
  EXPECT_THAT(Talk(Connect(), std::string("\0\1\2garbage\r\n\r\n", 14)),
              StartsWith("HTTP/1.1 400 "));
  EXPECT_THAT(Talk(Connect(), "POST / HTTP/1.1\r\nContent-Length: 5000000\r\n\r\n"),
              HasSubstr("405"));
  EXPECT_THAT(Get("/readyz"), StartsWith("HTTP/1.1 200 OK")) << "still serves";
}

TEST_F(HttpServerTest, AReplyLargerThanTheSocketsBufferArrivesWhole) {
  ready_ = Error(Code::kUnavailable, std::string(8 << 20, 'x') + "end");
  EXPECT_TRUE(Get("/readyz").ends_with(ready_.error().message() + "\n"));
}

TEST_F(HttpServerTest, AClientThatClosesItsDirectionGetsTheWholeReply) {
  ready_ = Error(Code::kUnavailable, std::string(1 << 20, 'x') + "end");
  const os::UniqueFd client = Connect();
  const auto half_close = loop_->After({}, [&] { shutdown(client.get(), SHUT_WR); });
  EXPECT_TRUE(Talk(client, "GET /readyz HTTP/1.1\r\n\r\n").ends_with("end\n"));
}

TEST_F(HttpServerTest, ServesOnAUnixSocketAndRemovesIt) {
  const TempDir dir;
  auto server =
      HttpServer::Open(*loop_, config::ListenAddress{.unix_path = dir / "web.sock"}, MakeSources());
  ASSERT_THAT(server, IsOk());
  const auto client = os::ConnectUnix(dir / "web.sock");
  ASSERT_THAT(client, IsOk());
  EXPECT_THAT(Talk(*client, "GET /readyz HTTP/1.1\r\nConnection: close\r\n\r\n"),
              StartsWith("HTTP/1.1 200 OK"));
  server->reset();
  EXPECT_FALSE(std::filesystem::exists(dir / "web.sock"));
}

TEST_F(HttpServerTest, ABusyPortOrForeignAddressIsOneClearError) {
  EXPECT_THAT(HttpServer::Open(*loop_, At("127.0.0.1", server_->port()), MakeSources()),
              IsErrorThat(Code::kInternal, AllOf(HasSubstr("listen on 127.0.0.1:"),
                                                 HasSubstr("Address already in use"))));
  // An address of documentation (RFC 5737): no interface has it.
  EXPECT_THAT(HttpServer::Open(*loop_, At("192.0.2.1", 0), MakeSources()),
              IsErrorThat(Code::kInternal, HasSubstr("listen on 192.0.2.1:0: bind: ")));
}

TEST_F(HttpServerTest, WithoutAHostEveryInterfaceIsServed) {
  server_.reset();
  auto server = HttpServer::Open(*loop_, At("", 0), MakeSources());
  ASSERT_THAT(server, IsOk());
  server_ = std::move(*server);
  EXPECT_THAT(Get("/readyz"), StartsWith("HTTP/1.1 200 OK"));
}

}  // namespace
}  // namespace ndp::status
