#include "kube/api_access.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <map>

#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::kube {
namespace {

using testing::AllOf;
using testing::HasSubstr;

class AccessOfPodTest : public testing::Test {
 protected:
  Result<ApiAccess> Access() const {
    return AccessOfPod(
        [this](const std::string& name) {
          const auto found = env_.find(name);
          return found != env_.end() ? std::optional(found->second) : std::nullopt;
        },
        dir_.path());
  }

  TempDir dir_;
  std::map<std::string, std::string> env_{{"KUBERNETES_SERVICE_HOST", "fd00::1"},
                                          {"KUBERNETES_SERVICE_PORT", "6443"}};
};

TEST_F(AccessOfPodTest, NamesTheFilesOfTheServiceAccount) {
  dir_.Write("token", "t");
  dir_.Write("ca.crt", "c");
  const auto access = Access();
  ASSERT_THAT(access, IsOk());
  EXPECT_EQ(access->address(), "[fd00::1]:6443");
  EXPECT_EQ(access->token_file, dir_ / "token");
  EXPECT_EQ(access->ca_file, dir_ / "ca.crt");
  EXPECT_TRUE(access->tls);
}

TEST_F(AccessOfPodTest, SaysWhatIsMissing) {
  EXPECT_THAT(Access(),
              IsErrorThat(Code::kNotFound,
                          AllOf(HasSubstr("automountServiceAccountToken"), HasSubstr("/token"))));
  env_["KUBERNETES_SERVICE_PORT"] = "http";
  EXPECT_THAT(Access(),
              IsErrorThat(Code::kInvalidArgument, HasSubstr("\"http\" is not a valid port")));
  env_.clear();
  EXPECT_THAT(Access(), IsErrorThat(Code::kNotFound, HasSubstr("KUBERNETES_SERVICE_HOST")));
}

class KubeconfigTest : public testing::Test {
 protected:
  // The two parts are the maps of the chosen cluster and user.
  Result<ApiAccess> Access(const std::string& cluster, const std::string& user = "{}") const {
    return AccessOfKubeconfig(
        {.files = {dir_.Write("config",
                              "current-context: two\n"
                              "contexts:\n"
                              "- {name: one, context: {cluster: x, user: x}}\n"
                              "- {name: two, context: {cluster: c, user: u}}\n"
                              "clusters: [{name: c, cluster: " +
                                  cluster +
                                  "}]\n"
                                  "users: [{name: u, user: " +
                                  user + "}]\n")},
         .run_exec = run_exec_});
  }
  static constexpr auto kServer = "{server: 'https://10.0.0.1'}";
  bool run_exec_ = false;

  TempDir dir_;
};

TEST_F(KubeconfigTest, PathsAreRelativeToTheFile) {
  dir_.Write("ca.pem", "-----BEGIN CERTIFICATE-----");
  dir_.Write("sub/cert.pem", "-----BEGIN CERTIFICATE-----1");
  dir_.Write("sub/key.pem", "-----BEGIN PRIVATE KEY-----2");
  const auto access = Access(
      "{server: 'https://api.example:6443/k8s/c1/', certificate-authority: ca.pem, "
      "tls-server-name: other}",
      "{client-certificate: sub/cert.pem, client-key: sub/key.pem, tokenFile: sub/token}");
  ASSERT_THAT(access, IsOk());
  EXPECT_EQ(access->address(), "api.example:6443");
  EXPECT_EQ(access->path_prefix, "/k8s/c1");
  EXPECT_EQ(access->server_name, "other");
  EXPECT_EQ(access->ca_file, dir_ / "ca.pem");
  EXPECT_EQ(access->ca, "");
  EXPECT_EQ(access->certificate, "-----BEGIN CERTIFICATE-----1");
  EXPECT_EQ(access->key, "-----BEGIN PRIVATE KEY-----2");
  EXPECT_EQ(access->token_file, dir_ / "sub/token");
}

TEST_F(KubeconfigTest, DataIsUsedInsteadOfAFile) {
  // "-----BEGIN X-----" and a newline
  const auto access = Access(
      "{server: 'https://[::1]', certificate-authority: none, "
      "certificate-authority-data: LS0tLS1CRUdJTiBYLS0tLS0K}",
      "{token: secret}");
  ASSERT_THAT(access, IsOk());
  EXPECT_EQ(access->ca, "-----BEGIN X-----\n");
  EXPECT_EQ(access->ca_file, "");
  EXPECT_EQ(access->address(), "[::1]:443");
  EXPECT_EQ(access->token, "secret");
}

TEST_F(KubeconfigTest, AProxyWithoutTls) {
  const auto access = Access("{server: 'http://localhost:8001', insecure-skip-tls-verify: true}");
  ASSERT_THAT(access, IsOk());
  EXPECT_FALSE(access->tls);
  EXPECT_TRUE(access->insecure);
  EXPECT_EQ(access->port, 8001);
}

TEST_F(KubeconfigTest, NoCredentialsWithoutTls) {
  const auto access = Access("{server: 'http://a'}", "{token: t, tokenFile: f}");
  ASSERT_THAT(access, IsOk());
  EXPECT_EQ(access->token, "");
  EXPECT_EQ(access->token_file, "");
}

TEST_F(KubeconfigTest, EmptyTextsAndACommandBesideATokenDoNotCount) {
  const auto access = Access("{server: 'https://a', proxy-url: ''}",
                             "{token: t, tokenFile: '', username: '', exec: {command: 'false'}}");
  ASSERT_THAT(access, IsOk());
  EXPECT_EQ(access->token, "t");
  EXPECT_EQ(access->token_file, "");
}

TEST_F(KubeconfigTest, AnErrorNamesFileAndKey) {
  const auto error = [this](const std::string& text) {
    return testing::ResultOf(
        [](const Result<ApiAccess>& result) { return result.ok() ? "" : result.error().message(); },
        AllOf(HasSubstr((dir_ / "config").string()), HasSubstr(text)));
  };
  EXPECT_THAT(Access("{server: '10.0.0.1:6443'}"),
              error("server: \"10.0.0.1:6443\" is not a valid"));
  EXPECT_THAT(Access("{}"), error("server: \"\""));
  EXPECT_THAT(Access(kServer, "{exec: {command: aws}}"),
              error("exec is not supported; use a token"));
  EXPECT_THAT(Access("{server: 'https://a', proxy-url: 'http://p'}"), error("proxy-url is not"));
  EXPECT_THAT(Access("{server: 'https://a', certificate-authority-data: '!'}"),
              error("certificate-authority-data: expected PEM in base64"));
  EXPECT_THAT(Access("{server: 'https://a', certificate-authority: none}"),
              error("certificate-authority: open"));
  dir_.Write("cert", "-----BEGIN CERTIFICATE-----");
  EXPECT_THAT(Access(kServer, "{client-certificate: cert}"), error("client-key need each other"));
}

TEST_F(KubeconfigTest, NamesThatLeadNowhere) {
  const auto parse = [this](const std::string& text) {
    return AccessOfKubeconfig({.files = {dir_.Write("config", text)}});
  };
  EXPECT_THAT(parse("{}"), IsErrorThat(Code::kInvalidArgument, HasSubstr("current-context is")));
  EXPECT_THAT(
      parse("current-context: a"),
      IsErrorThat(Code::kInvalidArgument, HasSubstr("contexts: no context has the name \"a\"")));
  EXPECT_THAT(AccessOfKubeconfig({.files = {dir_ / "none"}}),
              IsErrorThat(Code::kNotFound, HasSubstr("/none")));
}

TEST_F(KubeconfigTest, SeveralFilesAreOne) {
  const std::filesystem::path first = dir_.Write("a/config", R"(
current-context: one
users: [{name: u, user: {tokenFile: token}}]
clusters: [{name: c, cluster: {server: 'https://first'}}])");
  const std::filesystem::path second = dir_.Write("b/config", R"(
current-context: two
contexts:
- {name: one, context: {cluster: c, user: u, namespace: ml}}
- {name: two, context: {cluster: d}}
users: [{name: u, user: {token: t}}]
clusters: [{name: c, cluster: {server: 'https://second'}}, {name: d, cluster: {server: 'https://d'}}])");
  KubeconfigChoice choice{.files = {dir_ / "none", first, second}};
  auto access = AccessOfKubeconfig(choice);
  ASSERT_THAT(access, IsOk());
  EXPECT_EQ(access->host, "first");
  EXPECT_EQ(access->token_file, dir_ / "a/token");
  EXPECT_EQ(access->name_space, "ml");
  choice.context = "two";
  access = AccessOfKubeconfig(choice);
  ASSERT_THAT(access, IsOk());
  EXPECT_EQ(access->host, "d");
}

TEST_F(KubeconfigTest, ACommandLogsIn) {
  run_exec_ = true;
  // Relative to the kubeconfig.
  const std::filesystem::path script = dir_.Write(
      "login", "#!/bin/sh\nprintf '{\"status\": {\"token\": \"%s%s\"}}' \"$1\" \"$SUFFIX\"\n");
  std::filesystem::permissions(script, std::filesystem::perms::owner_all);
  const auto login = [this](const std::string& rest) {
    return Access(kServer, "{exec: {apiVersion: client.authentication.k8s.io/v1, command: ./login" +
                               rest + "}}");
  };
  const auto access = login(", args: [sec], env: [{name: SUFFIX, value: ret}]");
  ASSERT_THAT(access, IsOk());
  EXPECT_EQ(access->token, "secret");
  EXPECT_THAT(login(""),
              IsErrorThat(Code::kPermissionDenied, HasSubstr("not print an ExecCredential")));
  EXPECT_THAT(Access(kServer, "{exec: {apiVersion: client.authentication.k8s.io/v1alpha1}}"),
              IsErrorThat(Code::kUnsupported, HasSubstr("expected client.authentication")));
  EXPECT_THAT(Access(kServer,
                     "{exec: {apiVersion: client.authentication.k8s.io/v1, command: "
                     "./none, installHint: install it}}"),
              IsErrorThat(Code::kNotFound, AllOf(HasSubstr("/none: "), HasSubstr("\ninstall it"))));
}

}  // namespace
}  // namespace ndp::kube
