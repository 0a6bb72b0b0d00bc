// One supervised `nvidia-cuda-mps-control`, which serves the GPUs of one resource. Loop thread
// only.
//
// Check() is all that it does: it sets the limits if needed, reads them back, asks for the clients
// and their state, and so finds out whether the resource is ready. It runs after a start, every
// `check_interval`, when the log tells of a new server or a fault, and every second during a fault.
#pragma once

#include <filesystem>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/conditions.h"
#include "mps/client_processes.h"
#include "mps/commands.h"
#include "mps/control_log.h"
#include "mps/programs.h"
#include "mps/spec.h"
#include "os/event_loop.h"
#include "os/process.h"
#include "os/unique_fd.h"

namespace ndp::mps {

class Daemon {
 public:
  struct Deps {
    os::EventLoop& loop;
    const Clock& clock;
    std::filesystem::path directory;      // of the resource
    std::filesystem::path shared_memory;  // the /dev/shm of servers and clients
    std::function<void()> changed;        // ready, ended or problems may have another result
    // The control daemon must be started again, so Update is wanted: the GPUs may have changed.
    std::function<void()> restart;
  };
  struct Times {
    Duration check_interval = std::chrono::seconds(30);
    Duration longest_silence =
        std::chrono::seconds(60);  // then it is killed, unless it has clients
  };
  Daemon(Spec spec, Deps deps, Times times);
  Daemon(const Daemon&) = delete;
  Daemon& operator=(const Daemon&) = delete;

  // Starts the control daemon if it does not run. New limits count at once for new clients. If the
  // GPUs have changed, the control daemon is replaced when its last client has left. Without a spec
  // it ends then.
  void Update(std::optional<Spec> wanted);
  // After a failure, Update waits for a delay unless the spec has changed. This ends the delay.
  void EndDelay() { delayed_ = false; }
  void set_times(Times times) { times_ = times; }
  void set_programs(MpsPrograms programs) { programs_ = std::move(programs); }

  bool ready() const { return ready_; }
  bool server_did_not_start() const { return !start_error_.empty(); }  // the last one
  bool running() const { return child_ != nullptr; }
  bool ended() const { return !wanted_ && child_ == nullptr; }
  const Spec& spec() const { return spec_; }  // of the control daemon that runs
  // The compute limit that it has last reported, or else the one that it was started with.
  int applied_percent() const { return reported_percent_.value_or(spec_.percent); }
  std::vector<Condition> problems() const;
  // Blocks the GPUs that have left the resource. Its server keeps them open until it ends.
  std::vector<Condition> held_gpus() const;

 private:
  // A run of `nvidia-cuda-mps-control` that sends commands to the daemon. It can hang.
  struct Question {
    std::unique_ptr<os::Child> child;
    os::UniqueFd output;
    std::function<void(const std::string&)> then;  // null: the answer does not matter any more
    os::EventLoop::Handle limit;
  };

  // Each new client of a server opens that server's file in /dev/shm.
  struct SharedMemory {
    std::string server;  // PID
    std::filesystem::path file;
    bool Exists() const;
  };

  void Launch();
  void ReadLog();
  void OnLogLine(std::string_view line);
  void OnServerFailure(const LogEvent& event);
  void OnExit(os::ExitStatus status);
  void Check();
  void OnTurnedAway();
  // Notes that the daemon or a server is busy. Returns whether that has lasted too long.
  bool StaysBusy();
  void OnSilence(const Error& error);
  void SetLimits(const std::vector<std::string>& servers);
  void AskStatus(const std::vector<std::string>& servers);
  void UpdateLimits(const ControlStatus& status);
  void OnStatus(const ControlStatus& status, const std::vector<std::string>& servers);
  void OnLostSharedMemory(const std::string& server, const std::vector<std::string>& clients);
  void End();
  // Without an answer, OnSilence or OnTurnedAway runs instead of `then`, unless that is null.
  void Ask(const std::string& commands, std::function<void(const std::string&)> then);
  void OnAnswer(os::ExitStatus status);
  void SetNotReady(std::string why, std::string next_step);
  // After a failure: looks or starts again after a delay that grows with each new failure.
  void Withhold(std::string why, std::string next_step, bool new_failure = true);
  void CheckAfter(Duration delay);

  const Deps deps_;
  Times times_;
  std::optional<Spec> wanted_;
  Spec spec_;
  MpsPrograms programs_;

  std::unique_ptr<os::Child> child_;  // null: it does not run
  os::UniqueFd log_;
  os::EventLoop::Handle log_watch_;
  std::string log_rest_;   // an incomplete line
  std::string last_line_;  // of the log, except for our own commands
  ControlLog control_log_;
  ConnectedClients clients_;
  std::optional<SharedMemory> shared_memory_;  // of the last server, if we have seen the file
  bool multi_user_known_ = true;               // to this version of the program
  MonoTime launched_{};
  bool answered_ = false;  // since then
  std::optional<MonoTime> silent_since_;
  bool killed_for_silence_ = false;
  std::optional<MonoTime> busy_since_;
  bool locked_out_ = false;       // by another front end that stays connected
  bool failure_counted_ = false;  // a server has failed since the last client came
  bool had_fault_ = false;        // the last server, because of a client
  std::string start_error_;       // of the last server, if it did not start
  bool server_killed_ = false;    // the last one, after it was ready

  std::unique_ptr<Question> question_;
  bool check_again_ = false;
  // Whether wanted_ has changed since the last Check began.
  bool changed_since_check_ = false;
  bool limits_verified_ = false;  // those of spec_ were read back
  bool ending_ = false;           // on purpose

  bool ready_ = false;
  std::string why_, next_step_;  // if it is not ready
  std::optional<int> reported_percent_;
  std::string wrong_limit_;                   // although it was just set
  bool server_lacks_gpus_ = false;            // the likely cause of wrong_limit_
  std::vector<std::string> earlier_clients_;  // that came before the limits were in force
  std::string waits_for_;                     // clients that keep the GPUs of spec_ in use
  Duration delay_{};                          // after the last failure
  bool delayed_ = false;                      // timer_ is the delay after a failure
  std::optional<MonoTime> ready_since_;
  os::EventLoop::Handle timer_;  // the next Check, or the next restart
};

}  // namespace ndp::mps
