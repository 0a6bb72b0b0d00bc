// A stand-in for `nvidia-cuda-mps-control`. Options, commands, answers and the log in the
// foreground are those of NVIDIA's program (driver 550), as far as ndp uses them.
//
// A process becomes a client by connecting to the socket `control` in the pipe directory and
// sending "client PID". It stays one until it closes the connection. "fault" makes it cause a GPU
// fault.
//
// The file `.ndp-sim/mps` in the machine's root can have these words:
//   one-user    the program has no -multiuser-server, as driver 550
//   no-limits   it has no memory limits, as driver 470
//   no-quit     it accepts `quit` but does not end
//   broken      it fails at its start
#include <fcntl.h>
#include <poll.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <filesystem>
#include <fstream>
#include <map>
#include <sstream>
#include <string>
#include <vector>

namespace {

namespace fs = std::filesystem;

std::string Variable(const char* name, const char* otherwise) {
  const char* value = std::getenv(name);
  return value != nullptr ? value : otherwise;
}

fs::path PipeDirectory() { return Variable("CUDA_MPS_PIPE_DIRECTORY", "/tmp/nvidia-mps"); }

// Whether the machine's file has the word.
bool Has(const std::string& word) {
  std::error_code error;
  for (fs::path directory = fs::read_symlink("/proc/self/exe", error);
       directory.has_relative_path();) {
    directory = directory.parent_path();
    std::ifstream file(directory / ".ndp-sim/mps");
    for (std::string found; file >> found;) {
      if (found == word) return true;
    }
  }
  return false;
}

int Socket(sockaddr_un& address) {
  const std::string path = PipeDirectory() / "control";
  address.sun_family = AF_UNIX;
  path.copy(address.sun_path, sizeof address.sun_path - 1);
  return socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
}

// Sends its standard input to the daemon and prints the answer.
int RunFrontEnd() {
  sockaddr_un address{};
  const int fd = Socket(address);
  if (connect(fd, reinterpret_cast<sockaddr*>(&address), sizeof address) != 0) {
    std::fputs("Cannot find MPS control daemon process\n", stderr);
    return 1;
  }
  char buffer[4096];
  for (ssize_t size = 0; (size = read(STDIN_FILENO, buffer, sizeof buffer)) > 0;) {
    if (write(fd, buffer, static_cast<std::size_t>(size)) != size) return 1;
  }
  shutdown(fd, SHUT_WR);
  for (ssize_t size = 0; (size = read(fd, buffer, sizeof buffer)) > 0;) {
    if (write(STDOUT_FILENO, buffer, static_cast<std::size_t>(size)) != size) return 1;
  }
  return 0;
}

class Daemon {
 public:
  int Run() {
    sockaddr_un address{};
    const int listener = Socket(address);
    const int lock =
        open((PipeDirectory() / "control_lock").c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0666);
    if (lockf(lock, F_TLOCK, 0) != 0) {
      std::puts("An instance of this daemon is already running");
      return 1;
    }
    unlink(address.sun_path);
    if (bind(listener, reinterpret_cast<sockaddr*>(&address), sizeof address) != 0 ||
        listen(listener, 16) != 0) {
      return 1;
    }
    Log("Starting control daemon using socket " + std::string(address.sun_path));
    while (!quit_ || (!Clients().empty() && (deadline_ == 0 || std::time(nullptr) < deadline_))) {
      std::vector<pollfd> fds = {{listener, POLLIN, 0}};
      for (const auto& [fd, connection] : connections_) fds.push_back({fd, POLLIN, 0});
      poll(fds.data(), fds.size(), quit_ ? 100 : -1);
      if (fds[0].revents != 0) connections_[accept4(listener, nullptr, nullptr, SOCK_CLOEXEC)];
      for (std::size_t i = 1; i < fds.size(); ++i) {
        if (fds[i].revents != 0) Read(fds[i].fd);
      }
    }
    Log("Exit with status 0");
    return 0;
  }

 private:
  struct Connection {
    std::string text;
    std::string client;  // its PID
  };

  static void Log(const std::string& text) {
    std::printf("[2026-01-01 00:00:00.000 Control %5d] %s\n", getpid(), text.c_str());
    std::fflush(stdout);
  }

  std::vector<std::string> Clients() const {
    std::vector<std::string> clients;
    for (const auto& [fd, connection] : connections_) {
      if (!connection.client.empty()) clients.push_back(connection.client);
    }
    return clients;
  }

  void Read(int fd) {
    Connection& connection = connections_[fd];
    char buffer[4096];
    const ssize_t size = read(fd, buffer, sizeof buffer);
    if (size > 0) {
      connection.text.append(buffer, static_cast<std::size_t>(size));
      if (connection.text == "fault\n") {
        fault_ = true;
        Log("Server encountered a fatal exception");
      } else if (connection.text.starts_with("client ") && connection.text.ends_with('\n')) {
        connection.client = connection.text.substr(7, connection.text.size() - 8);
        connection.text.clear();
        server_ = getpid() + 1;
        Log("NEW CLIENT " + connection.client + " from user 0: Server already exists");
      }
      return;
    }
    if (connection.client.empty()) Serve(fd, connection.text);
    close(fd);
    connections_.erase(fd);
    if (fault_ && Clients().empty()) {
      Log("Server " + std::to_string(server_) + " exited with status 1");
      server_ = 0;
      fault_ = false;
    }
  }

  void Serve(int fd, const std::string& commands) {
    Log("NEW UI");
    std::istringstream lines(commands);
    for (std::string line; std::getline(lines, line);) {
      Log("Cmd:" + line);
      const std::string answer = Answer(line);
      if (!answer.empty()) Log(answer);
      const std::string text = answer.empty() ? "" : answer + "\n";
      if (write(fd, text.data(), text.size()) < 0) return;
    }
    Log("UI closed");
  }

  // "3G" or "512M", as the driver shows it.
  std::string Limit(const std::string& owner, const std::string& device) {
    const int mib = std::atoi(limits_[owner + device].c_str());
    if (mib == 0) return "";
    return mib >= 1024 ? std::to_string(mib / 1024) + "G" : std::to_string(mib) + "M";
  }

  std::string Percentage(const std::string& owner, const std::string& wanted) {
    double& now = percentages_.emplace(owner, percentages_[""]).first->second;
    const double value = std::atof(wanted.c_str());
    if (value > 0 && value <= 100) now = value;
    char text[16];
    std::snprintf(text, sizeof text, "%.1f", now);
    return text;
  }

  std::string Answer(const std::string& line) {
    std::istringstream words(line);
    std::string command, a, b, c;
    words >> command >> a >> b >> c;
    std::string server = server_ == 0 ? "" : std::to_string(server_);
    if (command == "quit") {
      quit_ = !Has("no-quit");
      if (a == "-t") deadline_ = std::time(nullptr) + std::atoi(b.c_str());
      return "";
    }
    if (command == "get_server_list") return server;
    if (command == "get_default_active_thread_percentage") return Percentage("", "");
    if (command == "set_default_active_thread_percentage") return Percentage("", a);
    if (command.contains("mem_limit") && Has("no-limits")) {
      return "Unknown command \"" + command + "\"";
    }
    if (command == "get_default_device_pinned_mem_limit") return Limit("", a);
    if (command == "set_default_device_pinned_mem_limit") {
      limits_[a] = b;
      return "";
    }
    // The others are about a server.
    const bool known =
        command == "get_server_status" || command == "get_client_list" ||
        command == "get_active_thread_percentage" || command == "set_active_thread_percentage" ||
        command == "get_device_pinned_mem_limit" || command == "set_device_pinned_mem_limit";
    if (!known) return "Unknown command \"" + command + "\"";
    if (a != server) return "Server " + a + " not found";
    if (command == "get_server_status") return fault_ ? "FAULT" : "ACTIVE";
    if (command == "get_active_thread_percentage") return Percentage(server, "");
    if (command == "set_active_thread_percentage") return Percentage(server, b);
    if (command == "get_device_pinned_mem_limit") return Limit(server, b);
    if (command == "set_device_pinned_mem_limit") {
      limits_[server + b] = c;
      return "";
    }
    std::string clients;
    for (const std::string& client : Clients()) clients += (clients.empty() ? "" : "\n") + client;
    return clients;
  }

  std::map<int, Connection> connections_;
  int server_ = 0;  // its PID; 0: none
  bool fault_ = false;
  bool quit_ = false;
  std::time_t deadline_ = 0;
  std::map<std::string, double> percentages_ = {
      {"", std::atof(Variable("CUDA_MPS_ACTIVE_THREAD_PERCENTAGE", "100").c_str())}};  // by server
  std::map<std::string, std::string> limits_;  // by server and device
};

}  // namespace

int main(int argc, char** argv) {
  bool daemon = false;
  for (int i = 1; i < argc; ++i) {
    const std::string option = argv[i];
    // NVIDIA's program ignores an option that it does not know, and all others with it.
    if (option != "-f" && (option != "-multiuser-server" || Has("one-user"))) return RunFrontEnd();
    daemon = true;
  }
  if (!daemon) return RunFrontEnd();
  if (Has("broken")) {
    std::puts("Failed to start: invalid argument");
    return 1;
  }
  return Daemon().Run();
}
