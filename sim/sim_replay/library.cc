// A libnvidia-ml.so.1 that answers from a recording, and knows nothing about GPUs. Any thread.
#include "nvml/library.h"

#include <dlfcn.h>

#include <chrono>
#include <filesystem>
#include <fstream>
#include <map>
#include <mutex>
#include <sstream>
#include <thread>

#include "record/arguments.h"
#include "sim_state/answers.h"

namespace ndp::sim {
namespace {

namespace fs = std::filesystem;
using std::chrono::microseconds;

// Quicker calls are answered at once.
constexpr microseconds kSlowCall = std::chrono::milliseconds(10);

struct Answer {
  int status = nvml::kNotSupported;
  microseconds duration{};
  record::Texts outputs;
};

class Replay {
 public:
  static Replay& Get() {
    static auto* replay = new Replay;  // never deleted: threads may be in a call at the exit
    return *replay;
  }

  // A call that was made several times gets its answers in their order, and then the last again.
  const Answer& Next(const std::string& key) {
    static const Answer none;
    const std::lock_guard lock(mutex_);
    Queue& queue = queues_[key];
    const std::size_t number = queue.asked++;
    if (!queue.answers.empty()) return queue.answers[std::min(number, queue.answers.size() - 1)];
    if (number == 0) std::ofstream(root_ / kUnansweredPath, std::ios::app) << key + "\n";
    return none;
  }

 private:
  struct Queue {
    std::vector<Answer> answers;
    std::size_t asked = 0;
  };

  Replay() {
    Dl_info self{};
    dladdr(kAnswersPath, &self);
    std::error_code error;
    root_ = fs::canonical(self.dli_fname, error);
    while (root_.has_relative_path() && !fs::exists(root_ / kAnswersPath, error)) {
      root_ = root_.parent_path();
    }
    const auto bytes = [](std::string_view word) {
      return record::FromHex(word.substr(1)).value_or("");
    };
    std::ifstream file(root_ / kAnswersPath);
    for (std::string line; std::getline(file, line);) {
      std::istringstream words(line);
      std::string key;
      Answer answer;
      microseconds::rep duration = 0;
      if (!(words >> key >> answer.status >> duration)) continue;
      answer.duration = microseconds(duration);
      for (std::string output; words >> output;) answer.outputs.push_back(bytes(output));
      queues_[bytes(key)].answers.push_back(std::move(answer));
    }
  }

  fs::path root_;
  std::mutex mutex_;
  std::map<std::string, Queue> queues_;
};

int AnswerCall(std::string_view function, nvml::Signature signature, nvml::Words words) {
  // A recording asks for all samples, and a plugin for those since its last poll.
  if (function == "nvmlDeviceGetProcessUtilization") words[3] = 0;
  if (function == "nvmlDeviceGetSamples") words[2] = 0;
  const record::Arguments arguments(signature, words);
  const auto as_it_is = [](std::uintptr_t handle, auto) {
    return static_cast<std::uint32_t>(handle);
  };
  const bool waits = function.contains("EventSetWait");
  const Answer& answer = Replay::Get().Next(
      waits ? kEventsKey
            : record::CallKey(function,
                              record::WithSampledGpu(function, arguments.Inputs(as_it_is))));
  while (answer.duration.count() < 0) std::this_thread::sleep_for(std::chrono::hours(1));
  if (waits && answer.status == nvml::kTimeout) {
    std::this_thread::sleep_for(std::chrono::milliseconds(static_cast<unsigned>(words[2])));
  } else if (answer.duration >= kSlowCall) {
    std::this_thread::sleep_for(answer.duration);
  }
  arguments.Fill(answer.outputs);
  return answer.status;
}

}  // namespace

// All parameters of NVML are numbers or pointers, which come in registers. Those that a function
// does not have are never looked at.
#define REPLAY(member, name)                                                                       \
  extern "C" __attribute__((visibility("default"))) int name(std::uintptr_t a, std::uintptr_t b,   \
                                                             std::uintptr_t c, std::uintptr_t d,   \
                                                             std::uintptr_t e, std::uintptr_t f) { \
    return AnswerCall(#name, decltype(nvml::Library::member)::kSignature, {a, b, c, d, e, f});     \
  }
#include "functions.inc"

extern "C" __attribute__((visibility("default"))) const char* nvmlErrorString(int status) {
  const Answer& answer =
      Replay::Get().Next(record::CallKey(kErrorTextKey, record::Texts{std::to_string(status)}));
  return answer.outputs.empty() ? "not in the recording" : answer.outputs[0].c_str();
}

}  // namespace ndp::sim
