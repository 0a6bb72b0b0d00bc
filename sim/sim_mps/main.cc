// A stand-in for `nvidia-cuda-mps-control`. Options, commands and answers are those of NVIDIA's
// program, as far as ndp uses them. tests/driver compares them with drivers 535 and 550. The log in
// the foreground is that of driver 580 in tests/logs. A server is only a number here and takes no
// GPU memory, but it needs libcuda, as the real one does.
//
// A process becomes a client by connecting to the socket `control` in the pipe directory and
// sending "client PID". It stays one until it closes the connection. "fault" makes it cause a GPU
// fault, "abort" makes its server exit with an error, and "kill" ends its server as a signal would.
// "client PID UID" names another user than root. After a fault the server is in FAULT until its
// clients have left, and then ACTIVE again, as NVIDIA's manual describes.
//
// The file `.ndp-sim/mps` in the machine's root can have these words:
//   one-user    the program has no -multiuser-server, as driver 550. A client then waits until
//               those of other users have left, and gets a new server
//   no-status   it has no get_server_status and no PID file, as driver 535
//   one-session it turns a front end away while another is connected, as drivers 535 and 550
//   no-gpu      its servers do not start, as on a machine without a GPU
//   faulty-gpu  its servers cannot use their second GPU
//   no-recovery a server in FAULT exits when its clients have left
//   no-limits   it has no memory limits, as driver 470
//   no-quit     it accepts `quit` but does not end
//   broken      it fails at its start
#include <dlfcn.h>
#include <fcntl.h>
#include <poll.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <filesystem>
#include <fstream>
#include <map>
#include <set>
#include <sstream>
#include <string>
#include <string_view>
#include <vector>

namespace {

namespace fs = std::filesystem;

// A front end begins with this to keep others out.
constexpr std::string_view kSession = "session\n";
constexpr char kWords[] = ".ndp-sim/mps";
constexpr int kMaxDevices = 32;

std::string Variable(const char* name, const char* otherwise) {
  const char* value = std::getenv(name);
  return value != nullptr ? value : otherwise;
}

fs::path PipeDirectory() { return Variable("CUDA_MPS_PIPE_DIRECTORY", "/tmp/nvidia-mps"); }

// The simulated machine's root, or "/" in a container.
fs::path MachineRoot() {
  std::error_code error;
  fs::path directory = fs::read_symlink("/proc/self/exe", error);
  while (directory.has_relative_path() && !fs::exists(directory / ".ndp-sim", error)) {
    directory = directory.parent_path();
  }
  return directory;
}

// Whether the machine's file has the word.
bool Has(const std::string& word) {
  std::ifstream file(MachineRoot() / kWords);
  for (std::string found; file >> found;) {
    if (found == word) return true;
  }
  return false;
}

// How many GPUs a new server gets. CUDA ends a list at a faulty GPU, and skips it without a list.
int UsableGpus() {
  if (Has("no-gpu")) return 0;
  if (!Has("faulty-gpu")) return kMaxDevices;
  if (std::getenv("CUDA_VISIBLE_DEVICES") != nullptr) return 1;
  std::error_code error;
  const fs::directory_iterator gpus(MachineRoot() / "proc/driver/nvidia/gpus", error);
  return std::max(1, static_cast<int>(std::distance(begin(gpus), end(gpus))) - 1);
}

struct Gpu {
  std::string name, uuid;
};

// Those that a new server is given, in the order of their PCI addresses.
std::vector<Gpu> VisibleGpus() {
  std::error_code error;
  const fs::directory_iterator found(MachineRoot() / "proc/driver/nvidia/gpus", error);
  const std::string visible = Variable("CUDA_VISIBLE_DEVICES", "");
  std::vector<Gpu> gpus;
  for (const fs::path& directory : std::set<fs::path>(begin(found), end(found))) {
    std::ifstream file(directory / "information");
    Gpu gpu;
    for (std::string key, value; std::getline(file, key, ':');) {
      std::getline(file >> std::ws, value);
      if (key == "Model") gpu.name = value;
      if (key == "GPU UUID") gpu.uuid = value;
    }
    if (visible.empty() || visible.contains(gpu.uuid)) gpus.push_back(gpu);
  }
  return gpus;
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
  if (Has("one-session") && write(fd, kSession.data(), kSession.size()) < 0) return 1;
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
    // Clients of all users connect. Nothing here uses the other files.
    chmod(address.sun_path, 0666);
    fchmod(lock, 0666);
    mknod((PipeDirectory() / "control_privileged").c_str(), S_IFSOCK | 0755, 0);
    mkfifo((PipeDirectory() / "log").c_str(), 0777);
    if (!Has("no-status"))
      std::ofstream(PipeDirectory() / "nvidia-cuda-mps-control.pid") << getpid();
    Log("Starting control daemon using socket " + std::string(address.sun_path));
    Log("To connect CUDA applications to this daemon, set env CUDA_MPS_PIPE_DIRECTORY=" +
        PipeDirectory().string());
    Log("CUDA MPS Control binary version: 13000");
    while (!quit_ || (!Clients().empty() && (deadline_ == 0 || std::time(nullptr) < deadline_))) {
      std::vector<pollfd> fds = {{listener, POLLIN, 0}};
      for (const auto& [fd, connection] : connections_) fds.push_back({fd, POLLIN, 0});
      poll(fds.data(), fds.size(), quit_ ? 100 : -1);
      if (fds[0].revents != 0) connections_[accept4(listener, nullptr, nullptr, SOCK_CLOEXEC)];
      for (std::size_t i = 1; i < fds.size(); ++i) {
        if (fds[i].revents != 0) Read(fds[i].fd);
      }
    }
    if (server_ != 0) ShutDownServer();
    Log("Exit with status " + std::to_string(exit_status_));
    return exit_status_;
  }

 private:
  struct Limits {
    double percent = std::atof(Variable("CUDA_MPS_ACTIVE_THREAD_PERCENTAGE", "100").c_str());
    std::map<int, int> mib;  // by device
    int devices = kMaxDevices;
  };
  struct Connection {
    std::string text;
    std::string client;  // its PID
    int user = 0;
    bool waits = false;  // for a server of its user
    int server = 0;      // that has admitted it
  };

  // The line is written together with that of the next Log.
  static void Queue(const std::string& text, const char* writer = "Control", int pid = getpid()) {
    std::printf("[2026-01-01 00:00:00.000 %s %5d] %s\n", writer, pid, text.c_str());
  }

  static void Log(const std::string& text, const char* writer = "Control", int pid = getpid()) {
    Queue(text, writer, pid);
    std::fflush(stdout);
  }

  void LogAsServer(const std::string& text) const { Log(text, "Server", server_); }

  static std::string NewClient(const Connection& connection, const std::string& state) {
    return "NEW CLIENT " + connection.client + " from user " + std::to_string(connection.user) +
           ": Server " + state;
  }

  static std::string Context(const Connection& connection, int number) {
    return "{PID: " + connection.client + ", Context ID: " + std::to_string(number) + "}";
  }

  // A process connects twice: in cuInit, and for its context.
  void LogAdmission(const Connection& connection) const {
    for (const int number : {0, 1}) {
      const std::string context = Context(connection, number);
      if (number == 1) Queue(NewClient(connection, "already exists"));
      Queue("Received new client request for " + context, "Server", server_);
      Queue("Client " + context + " connected", "Server", server_);
      Queue("Creating worker thread for client " + context, "Server", server_);
    }
    if (!gpus_.empty()) {
      LogAsServer("Device " + gpus_[0].name + " (uuid " + gpus_[0].uuid + ") is associated");
    }
    LogAsServer("Status of client " + Context(connection, 1) + " is ACTIVE");
  }

  // The spelling is NVIDIA's.
  void LogExit(const Connection& connection) const {
    const std::string failed = "Server failed to recevie command with status 806, assuming client ";
    LogAsServer(failed + Context(connection, 1) + " exit");
    LogAsServer("Client " + Context(connection, 1) +
                " exiting. Number of active client contexts is " +
                std::to_string(Clients().size() - 1) + ".");
    LogAsServer(failed + Context(connection, 0) + " exit");
    LogAsServer("Client process " + connection.client + " disconnected");
  }

  void StartServer() {
    server_ = ++last_server_;
    const std::string server = std::to_string(server_);
    Log("Starting new server " + server + " for user " + std::to_string(server_user_));
    if (dlopen("libcuda.so.1", RTLD_LAZY) == nullptr) return EndServer(1);  // without a word
    Log("Startup", "Other", server_);
    Log("Connecting to control daemon on socket: " + (PipeDirectory() / "control").string(),
        "Other", server_);
    Log("Initializing server process", "Other", server_);
    const int gpus = UsableGpus();
    if (gpus == 0) {
      Log("Failed to start : no CUDA-capable device is detected", "Other", server_);
      Log("Server encountered a fatal exception. Shutting down");
      return EndServer(1);
    }
    server_limits_ = defaults_;
    server_limits_.devices = gpus;
    gpus_ = VisibleGpus();
    if (std::ssize(gpus_) > gpus) gpus_.resize(static_cast<std::size_t>(gpus));
    for (std::size_t i = 0; i < gpus_.size(); ++i) {
      LogAsServer("Creating server context on device " + std::to_string(i) + " (" + gpus_[i].name +
                  ")");
    }
    LogAsServer("Created anonymous shared memory region mps.shm." + std::to_string(server_user_) +
                "." + server);
    LogAsServer("CUDA MPS Server for Linux/Unix. Binary version: 13000");
    LogAsServer("Display Driver version: 580");
    Log("NEW SERVER " + server + ": Ready");
    LogAsServer("Active Threads Percentage set to " + Percentage(server_limits_, ""));
    for (const auto& [device, mib] : server_limits_.mib) {
      if (mib == 0 || device >= gpus) continue;
      std::ostringstream text;
      text << "Device pinned memory limit for device " << device << " set to 0x" << std::hex
           << (std::int64_t{mib} << 20) << " bytes";
      LogAsServer(text.str());
    }
    LogAsServer("Server Priority set to 0");
    LogAsServer("Server has started");
  }

  void EndServer(int status) {
    Log("Server " + std::to_string(server_) + " exited with status " + std::to_string(status));
    exit_status_ |= status;
    server_ = 0;
    fault_ = false;
  }

  void ShutDownServer() {
    LogAsServer("Server has been notified to shutdown");
    LogAsServer("Waiting for current clients to finish");
    LogAsServer("Exiting");
    EndServer(0);
  }

  void KillServer(int status) {
    for (const auto& [fd, connection] : connections_) {
      if (!connection.client.empty() && !connection.waits) shutdown(fd, SHUT_RDWR);
    }
    EndServer(status);
  }

  bool Serves(int user) const { return server_ != 0 && (user == server_user_ || !Has("one-user")); }

  // Disconnects a waiting client if no server starts for it.
  void AdmitClients() {
    constexpr int kAttempts = 6;
    for (auto& [fd, connection] : connections_) {
      if (!connection.waits) continue;
      if (server_ != 0 && !Serves(connection.user)) {
        if (!Clients().empty()) continue;
        ShutDownServer();
      }
      server_user_ = connection.user;
      for (int i = 0; i < kAttempts && server_ == 0; ++i) StartServer();
      connection.waits = false;
      connection.server = server_;
      if (server_ == 0) {
        shutdown(fd, SHUT_RDWR);
      } else {
        LogAdmission(connection);
      }
    }
  }

  std::vector<std::string> Clients() const {
    std::vector<std::string> clients;
    for (const auto& [fd, connection] : connections_) {
      if (!connection.client.empty() && !connection.waits) clients.push_back(connection.client);
    }
    return clients;
  }

  void Read(int fd) {
    Connection& connection = connections_[fd];
    char buffer[4096];
    const ssize_t size = read(fd, buffer, sizeof buffer);
    if (size > 0) {
      connection.text.append(buffer, static_cast<std::size_t>(size));
      if (connection.text.starts_with(kSession)) {
        if (session_ >= 0) return Close(fd);
        session_ = fd;
        connection.text.erase(0, kSession.size());
        Log("NEW UI");
      } else if (connection.text == "fault\n") {
        fault_ = true;
        Log("Server encountered a fatal exception");
      } else if (connection.text.starts_with("client ") && connection.text.ends_with('\n')) {
        std::istringstream(connection.text.substr(7)) >> connection.client >> connection.user;
        connection.text.clear();
        connection.waits = true;
        Log("User did not send valid credentials");
        Log(NewClient(connection, Serves(connection.user)
                                      ? "already exists"
                                      : "is not ready, push client to pending list"));
        AdmitClients();
      } else if (connection.text == "kill\n") {
        KillServer(0);  // the status that the control daemon reports after a signal
      } else if (connection.text == "abort\n") {
        Log("Server encountered a fatal exception. Shutting down");
        KillServer(1);
      }
      return;
    }
    if (connection.client.empty()) Serve(fd, connection.text);
    if (server_ != 0 && connection.server == server_) LogExit(connection);
    Close(fd);
  }

  void Close(int fd) {
    if (fd == session_) session_ = -1;
    close(fd);
    connections_.erase(fd);
    if (fault_ && Clients().empty()) {
      fault_ = false;
      if (Has("no-recovery")) EndServer(1);
    }
    AdmitClients();
  }

  void Serve(int fd, const std::string& commands) {
    if (fd != session_) Log("NEW UI");
    std::istringstream lines(commands);
    for (std::string line; std::getline(lines, line);) {
      Log("Cmd:" + line);
      const std::string answer = Answer(line);
      std::istringstream parts(answer);
      for (std::string part; std::getline(parts, part);) Log(part);
      const std::string text = answer.empty() ? "" : answer + "\n";
      if (write(fd, text.data(), text.size()) < 0) break;
    }
    Log("UI closed");
  }

  // "3G" or "512M", as the driver shows it.
  static std::string Limit(Limits& limits, const std::string& device) {
    const int index = std::atoi(device.c_str());
    const int mib = index < limits.devices ? limits.mib[index] : 0;
    if (mib == 0) return "";
    return mib >= 1024 ? std::to_string(mib / 1024) + "G" : std::to_string(mib) + "M";
  }

  // A UUID is not understood: it removes the limit of device 0.
  static void SetLimit(Limits& limits, const std::string& device, const std::string& size) {
    const int index = std::atoi(device.c_str());
    const int mib = std::atoi(size.c_str()) * (size.ends_with('G') ? 1024 : 1);
    if (index < kMaxDevices) limits.mib[index] = device.starts_with("GPU-") ? 0 : mib;
  }

  static std::string Percentage(Limits& limits, const std::string& wanted) {
    double& now = limits.percent;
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
    if (command == "start_server") {
      if (server_ == 0) StartServer();
      return "";
    }
    if (command == "get_server_list") return server;
    if (command == "get_default_active_thread_percentage") return Percentage(defaults_, "");
    if (command == "set_default_active_thread_percentage") return Percentage(defaults_, a);
    if (command.contains("mem_limit") && Has("no-limits")) {
      return "Unknown command \"" + command + "\"";
    }
    if (command == "get_default_device_pinned_mem_limit") return Limit(defaults_, a);
    if (command == "set_default_device_pinned_mem_limit") {
      SetLimit(defaults_, a, b);
      return "";
    }
    // The others are about a server.
    const bool known =
        (command == "get_server_status" && !Has("no-status")) || command == "get_client_list" ||
        command == "shutdown_server" || command == "get_active_thread_percentage" ||
        command == "set_active_thread_percentage" || command == "get_device_pinned_mem_limit" ||
        command == "set_device_pinned_mem_limit";
    if (!known) return "Unknown command \"" + command + "\"";
    if (a != server) return "Server " + a + " not found";
    if (command == "shutdown_server") {
      if (Clients().empty()) ShutDownServer();
      return "";
    }
    if (command == "get_server_status") return fault_ ? "FAULT" : "ACTIVE";
    if (command == "get_active_thread_percentage") return Percentage(server_limits_, "");
    if (command == "set_active_thread_percentage") return Percentage(server_limits_, b);
    if (command == "get_device_pinned_mem_limit") return Limit(server_limits_, b);
    if (command == "set_device_pinned_mem_limit") {
      SetLimit(server_limits_, b, c);
      return "";
    }
    std::string clients;
    for (const std::string& client : Clients()) clients += (clients.empty() ? "" : "\n") + client;
    return clients;
  }

  std::map<int, Connection> connections_;
  int server_ = 0;  // its PID; 0: none
  int server_user_ = 0;
  std::vector<Gpu> gpus_;  // of the server
  bool fault_ = false;
  bool quit_ = false;
  std::time_t deadline_ = 0;
  int last_server_ = getpid();
  int session_ = -1;  // the connection that keeps other front ends out
  int exit_status_ = 0;
  Limits defaults_, server_limits_;
};

}  // namespace

int main(int argc, char** argv) {
  std::signal(SIGPIPE, SIG_IGN);  // the daemon outlives the reader of its log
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
