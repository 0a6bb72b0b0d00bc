#include "kube/api_client.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/fake_api_server.h"
#include "testing/manual_clock.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::kube {
namespace {

using testing::AllOf;
using testing::ElementsAre;
using testing::EndsWith;
using testing::HasSubstr;
using testing::Not;
using testing::StartsWith;
using Method = ApiRequest::Method;
using std::string_literals::operator""s;

class ApiClientTest : public testing::Test {
 protected:
  ApiClient& Client(const ApiAccess& access) {
    client_ = std::make_unique<ApiClient>(*loop_, clock_, access, limits_);
    return *client_;
  }
  // Sends one request and waits for its answer.
  ApiResponse Ask(const ApiAccess& access, ApiRequest request = {.path = "/api/v1/nodes/n1"}) {
    std::optional<ApiResponse> answer;
    Client(access).Send(std::move(request), [&](ApiResponse got) { answer = std::move(got); });
    EXPECT_FALSE(answer) << "called before Send returned";
    EXPECT_TRUE(RunUntil(*loop_, [&] { return answer.has_value(); }));
    return answer.value_or(ApiResponse());
  }

  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  ManualClock clock_;
  ApiClient::Limits limits_{.retries = 0};
  std::unique_ptr<ApiClient> client_;
};

TEST_F(ApiClientTest, GetsAnObjectOverTls) {
  FakeApiServer server(*loop_, MakeCertificate());
  server.answer = [](const std::string&) { return HttpAnswer(200, R"({"kind": "Node"})"); };
  ApiAccess access = server.access();
  access.token = "secret";
  access.path_prefix = "/prefix";
  const ApiResponse answer = Ask(access);
  EXPECT_EQ(answer.error, "");
  EXPECT_EQ(answer.status, 200);
  EXPECT_EQ(answer.body.TextAt("kind"), "Node");
  ASSERT_EQ(server.requests.size(), 1);
  EXPECT_THAT(server.requests[0], AllOf(StartsWith("GET /prefix/api/v1/nodes/n1 HTTP/1.1\r\n"),
                                        HasSubstr("\r\nHost: " + access.address() + "\r\n"),
                                        HasSubstr("\r\nAuthorization: Bearer secret\r\n"),
                                        HasSubstr("\r\nAccept: application/json\r\n")));
  EXPECT_TRUE(RunUntil(*loop_, [&] { return server.open_connections() == 0; }));
}

TEST_F(ApiClientTest, AnswersCanBeCompressed) {
  FakeApiServer server(*loop_);
  limits_.compressed = true;
  // {"a":1}
  std::string body =
      "\037\213\010\000\000\000\000\000\002\003\253VJT\262\062\254\005\000\257\254\033V\007\000\000\000"s;
  server.answer = [&body](const std::string&) {
    return HttpAnswer(200, body, "Content-Encoding: gzip\r\n");
  };
  EXPECT_EQ(Ask(server.access()).body.TextAt("a"), "1");
  EXPECT_THAT(server.requests[0], HasSubstr("\r\nAccept-Encoding: gzip\r\n"));
  body.resize(body.size() / 2);
  EXPECT_THAT(Ask(server.access()).error, HasSubstr("sent only a part of its answer"));
}

TEST_F(ApiClientTest, EachMethodHasItsForm) {
  FakeApiServer server(*loop_);
  doc::Value body = doc::Value::Map();
  body.Set("a", 1);
  EXPECT_TRUE(Ask(server.access(), {.method = Method::kCreate, .path = "/p", .body = body}).ok());
  EXPECT_TRUE(Ask(server.access(), {.method = Method::kUpdate, .path = "/p", .body = body}).ok());
  EXPECT_TRUE(Ask(server.access(), {.method = Method::kPatch, .path = "/p", .body = body}).ok());
  EXPECT_THAT(
      server.requests,
      ElementsAre(
          AllOf(StartsWith("POST /p "), HasSubstr("Content-Type: application/json\r\n"),
                EndsWith("\r\n\r\n{\"a\":1}")),
          AllOf(StartsWith("PUT /p "), EndsWith("\r\n\r\n{\"a\":1}")),
          AllOf(StartsWith("PATCH /p "), HasSubstr("application/strategic-merge-patch+json"),
                EndsWith("\r\n\r\n{\"a\":1}"))));
}

TEST_F(ApiClientTest, MetadataOfAnObjectOrAList) {
  FakeApiServer server(*loop_);
  for (const char* path :
       {"/api/v1/nodes?limit=5", "/api/v1/nodes/n1", "/api/v1/namespaces/default/pods",
        "/apis/apps/v1/deployments", "/apis/apps/v1/namespaces/default/deployments/a",
        "/api/v1/nodes/n1/status"}) {
    EXPECT_TRUE(Ask(server.access(), {.path = path, .metadata_only = true}).ok());
  }
  const auto list = HasSubstr("as=PartialObjectMetadataList;");
  const auto object = HasSubstr("as=PartialObjectMetadata;");
  EXPECT_THAT(server.requests, ElementsAre(list, object, list, list, object, object));
}

TEST_F(ApiClientTest, RequestsFollowEachOtherOverOneConnection) {
  FakeApiServer server(*loop_, MakeCertificate());
  ApiClient& client = Client(server.access());
  int answers = 0;
  client.Send({.path = "/1"}, [&](const ApiResponse&) {
    ++answers;
    client.Send({.path = "/3"}, [&](const ApiResponse&) { ++answers; });
  });
  client.Send({.path = "/2"}, [&](const ApiResponse&) {
    EXPECT_EQ(server.requests.size(), 2);
    ++answers;
  });
  EXPECT_TRUE(RunUntil(*loop_, [&] { return answers == 3; }));
  EXPECT_THAT(server.requests,
              ElementsAre(StartsWith("GET /1 "), StartsWith("GET /2 "), StartsWith("GET /3 ")));
  EXPECT_EQ(server.connections, 1);
}

TEST_F(ApiClientTest, AnUnusedConnectionCanStayOpen) {
  FakeApiServer server(*loop_, MakeCertificate());
  limits_.idle = std::chrono::hours(1);
  ApiClient& client = Client(server.access());
  const auto succeeds = [&] {
    std::optional<bool> ok;
    client.Send({.path = "/"}, [&ok](const ApiResponse& answer) { ok = answer.ok(); });
    return RunUntil(*loop_, [&ok] { return ok.has_value(); }) && ok == true;
  };
  EXPECT_TRUE(succeeds());
  EXPECT_TRUE(succeeds());
  EXPECT_EQ(server.connections, 1);
  server.Close();
  EXPECT_TRUE(succeeds() || succeeds());  // the first may be sent before the client notices
  EXPECT_EQ(server.connections, 2);

  limits_.idle = std::chrono::milliseconds(1);
  EXPECT_TRUE(Ask(server.access()).ok());
  EXPECT_TRUE(RunUntil(*loop_, [&] { return server.open_connections() == 0; }));
}

TEST_F(ApiClientTest, AConnectionThatTheServerClosesIsReplaced) {
  FakeApiServer server(*loop_, MakeCertificate());
  server.answer = [](const std::string&) { return HttpAnswer(200, "{}", "Connection: close\r\n"); };
  ApiClient& client = Client(server.access());
  int answers = 0;
  for (int i = 0; i < 2; ++i) {
    client.Send({.path = "/"}, [&](const ApiResponse& answer) { answers += answer.ok() ? 1 : 0; });
  }
  EXPECT_TRUE(RunUntil(*loop_, [&] { return answers == 2; }));
  EXPECT_EQ(server.connections, 2);
}

TEST_F(ApiClientTest, ATokenThatWasReplacedIsUsedAtOnce) {
  const TempDir dir;
  FakeApiServer server(*loop_);
  ApiAccess access = server.access();
  access.token_file = dir.Write("token", "old\n");
  server.answer = [&](const std::string& request) {
    if (request.contains("Bearer new\r\n")) return HttpAnswer(200, "{}");
    dir.Write("token", "new\n");
    return HttpAnswer(401, "{}");
  };
  EXPECT_EQ(Ask(access).error, "");
  EXPECT_EQ(server.requests.size(), 2);

  server.answer = [&](const std::string&) { return HttpAnswer(401, "{}"); };
  EXPECT_THAT(Ask(access).error,
              AllOf(StartsWith("401 Reason: 127.0.0.1:"),
                    EndsWith("does not accept the token in " + access.token_file.string())));
  EXPECT_EQ(server.requests.size(), 3) << "the same token again is useless";
  access.token_file = dir / "none";
  EXPECT_THAT(Ask(access).error, AllOf(StartsWith("token: open "), HasSubstr("/none")));
}

TEST_F(ApiClientTest, AnErrorSaysWhatTheServerSays) {
  FakeApiServer server(*loop_);
  const auto error = [&](int status, const std::string& body) {
    server.answer = [&](const std::string&) { return HttpAnswer(status, body); };
    const ApiResponse answer = Ask(server.access(), {.path = "/api/v1/nodes/n1?a=b"});
    EXPECT_EQ(answer.status, status);
    return answer.error;
  };
  EXPECT_EQ(
      error(403, R"({"message": "User \"u\" cannot get resource \"nodes\""})"),
      "403 Reason: User \"u\" cannot get resource \"nodes\"; a Role or ClusterRole must allow it");
  EXPECT_EQ(error(404, R"({"message": "nodes \"n1\" not found"})"),
            "404 Reason: nodes \"n1\" not found");
  EXPECT_EQ(error(404, "404 page not found\n"), "404 Reason: /api/v1/nodes/n1");
  EXPECT_EQ(error(409, R"({"message": "changed"})"), "409 Reason: changed");
  EXPECT_EQ(error(502, "<html>"), "502 Reason: /api/v1/nodes/n1");
  for (const char* body : {"<html>", "", "null", "[]"}) {
    EXPECT_THAT(error(200, body), HasSubstr("does not answer with JSON"));
  }
}

TEST_F(ApiClientTest, TriesAgainWhenClientGoDoes) {
  limits_ = {.per_second = 0, .retry = {}, .retries = 2};
  FakeApiServer plain(*loop_), tls(*loop_, MakeCertificate());
  for (FakeApiServer* server : {&plain, &tls}) {
    const auto tries = [&](Method method, const std::string& answer) {
      server->requests.clear();
      server->answer = [&](const std::string&) {
        if (answer.empty()) loop_->Post([server] { server->Close(); });
        return answer;
      };
      EXPECT_FALSE(Ask(server->access(), {.method = method, .path = "/"}).ok());
      return server->requests.size();
    };
    EXPECT_EQ(tries(Method::kGet, HttpAnswer(429, "", "Retry-After: 0\r\n")), 3);
    EXPECT_EQ(tries(Method::kCreate, HttpAnswer(504, "", "Retry-After: 0\r\n")), 3);
    EXPECT_EQ(tries(Method::kGet, HttpAnswer(403, "", "Retry-After: 0\r\n")), 1);
    EXPECT_EQ(tries(Method::kGet, HttpAnswer(500, "")), 1);
    EXPECT_EQ(tries(Method::kGet, ""), 3);
    EXPECT_EQ(tries(Method::kCreate, ""), 1);
  }
}

TEST_F(ApiClientTest, KeepsItsTokenWhileTheFileIsEmpty) {
  const TempDir dir;
  FakeApiServer server(*loop_);
  ApiAccess access = server.access();
  access.token_file = dir.Write("token", "old");
  EXPECT_EQ(Ask(access).error, "");
  dir.Write("token", "");
  client_->Send({.path = "/"}, [](const ApiResponse&) {});
  ASSERT_TRUE(RunUntil(*loop_, [&] { return server.requests.size() == 2; }));
  EXPECT_THAT(server.requests[1], HasSubstr("Bearer old\r\n"));
  EXPECT_THAT(Ask(access).error, EndsWith("/token is empty"));
}

TEST_F(ApiClientTest, ABusyServerIsLeftAloneAsLongAsItWants) {
  FakeApiServer server(*loop_);
  server.answer = [](const std::string&) { return HttpAnswer(429, "{}", "Retry-After: 100\r\n"); };
  std::vector<std::string> order;
  ApiClient& client = Client(server.access());
  client.Send({.path = "/1"}, [&](const ApiResponse& answer) {
    EXPECT_EQ(answer.status, 429);
    order.emplace_back("busy");
  });
  client.Send({.path = "/2"}, [&](const ApiResponse&) { order.emplace_back("too early"); });
  EXPECT_TRUE(RunUntil(*loop_, [&] { return server.connections == 1 && !order.empty(); }));
  EXPECT_TRUE(RunUntil(*loop_, [&] { return server.open_connections() == 0; }));
  EXPECT_THAT(order, ElementsAre("busy"));

  bool answered = false;
  Client(server.access()).Send({.path = "/3"}, [&](const ApiResponse&) {
    clock_.Advance(std::chrono::seconds(100));  // before the next one gets its time
  });
  client_->Send({.path = "/4"}, [&](const ApiResponse&) { answered = true; });
  EXPECT_TRUE(RunUntil(*loop_, [&] { return answered; }));
}

TEST_F(ApiClientTest, SendsOnlySoManyRequestsASecond) {
  FakeApiServer server(*loop_);
  limits_ = {.per_second = 0.01, .burst = 2};
  ApiClient& client = Client(server.access());
  int answers = 0;
  for (int i = 0; i < 4; ++i) {
    client.Send({.path = "/"}, [&](const ApiResponse&) {
      if (++answers == 2) clock_.Advance(std::chrono::seconds(100));
    });
  }
  EXPECT_TRUE(RunUntil(*loop_, [&] { return answers == 3 && server.open_connections() == 0; }));
  EXPECT_EQ(server.requests.size(), 3);
}

TEST_F(ApiClientTest, AWrongCertificateIsExplained) {
  const TempDir dir;
  const TestCertificate good = MakeCertificate("IP:127.0.0.1,DNS:api.example");
  FakeApiServer server(*loop_, good);
  ApiAccess access = server.access();
  const std::string subject = "the certificate of " + access.address();
  access.server_name = "api.example";
  EXPECT_EQ(Ask(access).error, "");
  access.server_name = "other.example";
  EXPECT_EQ(Ask(access).error, subject + " is not for other.example");
  access.insecure = true;
  EXPECT_EQ(Ask(access).error, "");
  access = server.access();
  access.ca_file = dir.Write("ca", MakeCertificate().certificate);
  EXPECT_EQ(Ask(access).error, subject + " is not signed by the CA in " + access.ca_file.string());
  dir.Write("ca", good.certificate);  // read again for each connection
  EXPECT_EQ(Ask(access).error, "");
  dir.Write("ca", "");
  EXPECT_THAT(Ask(access).error, HasSubstr("certificate of the CA: expected PEM in "));

  FakeApiServer by_name(*loop_, MakeCertificate("DNS:api.example"));
  EXPECT_THAT(Ask(by_name.access()).error, EndsWith(" is not for 127.0.0.1"));
  FakeApiServer expired(*loop_, MakeCertificate("IP:127.0.0.1", -1));
  EXPECT_THAT(Ask(expired.access()).error, EndsWith("is refused: certificate has expired"));
}

TEST_F(ApiClientTest, LogsInWithACertificate) {
  FakeApiServer server(*loop_, MakeCertificate());
  const TestCertificate own = MakeCertificate();
  ApiAccess access = server.access();
  access.certificate = own.certificate;
  access.key = own.key;
  EXPECT_EQ(Ask(access).error, "");
  EXPECT_TRUE(server.client_had_certificate);
  access.key = MakeCertificate().key;
  EXPECT_THAT(Ask(access).error, HasSubstr("do not fit together"));
  const TempDir dir;
  const TestCertificate renewed = MakeCertificate();
  access.certificate_file = dir.Write("certificate", renewed.certificate);
  access.key_file = dir.Write("key", renewed.key);
  EXPECT_EQ(Ask(access).error, "");
}

TEST_F(ApiClientTest, AServerThatCannotBeReachedIsNamed) {
  FakeApiServer server(*loop_, MakeCertificate());
  ApiAccess access = server.access();
  server.StopListening();
  const std::string refused = "cannot connect to " + access.address() + ": Connection refused";
  EXPECT_EQ(Ask(access).error, refused);
  access.tls = false;
  EXPECT_EQ(Ask(access).error, refused);
  access.host = "127.255.255.255";
  EXPECT_THAT(Ask(access).error, AllOf(StartsWith("cannot connect to 127.255.255.255:"),
                                       Not(HasSubstr("refused")), Not(HasSubstr("Success"))));
  access.host = "no-such..host";  // not a valid name, so no name server is asked
  EXPECT_THAT(Ask(access).error, StartsWith("cannot find the address of the API server \"no-such"));
}

TEST_F(ApiClientTest, AServerThatIsSilentOrTalksNonsenseIsNamed) {
  FakeApiServer plain(*loop_);
  ApiAccess access = plain.access();
  const std::string name = access.address();
  plain.answer = [](const std::string&) { return "SSH-2.0-OpenSSH\r\n"; };
  EXPECT_EQ(Ask(access).error, name + " does not speak HTTP");
  plain.answer = [](const std::string&) { return ""; };
  limits_.answer = std::chrono::milliseconds(20);
  EXPECT_EQ(Ask(access).error, name + " does not answer within 20ms");
  limits_ = {.retries = 0};
  FakeApiServer tls(*loop_, MakeCertificate());
  for (FakeApiServer* server : {&plain, &tls}) {
    server->answer = [](const std::string&) { return HttpAnswer(200, "{}").substr(0, 43); };
    server->close_after_answer = true;
    EXPECT_THAT(Ask(server->access()).error, HasSubstr(" closed the connection"));
  }
  access = tls.access();
  access.tls = false;
  EXPECT_THAT(Ask(access).error, HasSubstr(" closed the connection"));
}

TEST_F(ApiClientTest, MayBeDestroyedAtAnyTime) {
  FakeApiServer server(*loop_, MakeCertificate());
  bool answered = false;
  Client(server.access()).Send({.path = "/1"}, [&](const ApiResponse&) {
    client_->Send({.path = "/3"}, [](const ApiResponse&) { FAIL(); });
    client_.reset();
    answered = true;
  });
  client_->Send({.path = "/2"}, [](const ApiResponse&) { FAIL(); });
  EXPECT_TRUE(RunUntil(*loop_, [&] { return answered && server.open_connections() == 0; }));

  server.answer = [&](const std::string&) {
    client_.reset();
    return HttpAnswer(200, "{}");
  };
  Client(server.access()).Send({.path = "/4"}, [](const ApiResponse&) { FAIL(); });
  EXPECT_TRUE(RunUntil(*loop_, [&] { return !client_ && server.open_connections() == 0; }));
}

TEST(BackoffTest, DoublesUpToItsLimit) {
  using std::chrono::seconds;
  Backoff backoff(seconds(5));
  for (const int most : {1, 2, 4, 5, 5}) {
    const Duration delay = backoff.Next();
    EXPECT_LE(delay, seconds(most));
    EXPECT_GE(delay, seconds(most) / 2);
  }
  backoff.Reset();
  EXPECT_LE(backoff.Next(), seconds(1));
}

}  // namespace
}  // namespace ndp::kube
