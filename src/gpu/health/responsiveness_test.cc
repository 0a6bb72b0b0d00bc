#include "health/responsiveness.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <set>
#include <sstream>
#include <tuple>

namespace ndp::health {
namespace {
using namespace std::chrono_literals;

// Drives a Responsiveness as GpuMonitor does, and keeps its own account of what has happened.
// An event is a letter and the number of a GPU:
//   a  answers         l  answers that it is lost    t  times out
//   h  hangs           p  the hanging query moves    r  the hanging call returns
//   x  XID 119         e  evidence of a reset        c  is cleared
//   o  is excluded, or included again                d  its probe is dropped
// "w" waits for one grace period, which is half of the first pause. "m" reloads the module.
class SilenceModel {
 public:
  using Presence = Responsiveness::Presence;

  SilenceModel(int gpus, bool have_answered) : gpus_(gpus) {
    machine_.Configure({.first_pause = 60s, .grace = 30s}, now_);
    Decide();
    for (int i = 0; have_answered && i < gpus; ++i) Do('a', i);
  }
  auto operator<=>(const SilenceModel&) const = default;

  bool CanHappen(char event, int i) const {
    const Truth& gpu = gpus_[i];
    if (event == 'r') return gpu.facts.call_is_overdue;
    if (event == 'e') return gpu.facts.awaits_reset;
    if (event == 'w') return i == 0;
    if (event == 'c' || event == 'o') return true;
    if (event == 'x') return gpu.watched();
    if (event == 'h') return gpu.watched() && !gpu.facts.call_is_overdue;
    return gpu.watched() && (machine_.MayAnswer(Name(i)) || IsDue(i));
  }

  void Do(char event, int i) {
    Truth& gpu = gpus_[i];
    const std::string name = Name(i);
    if (event == 'a' || event == 'l') Answer(i, event == 'l');
    if (event == 't' || event == 'x' || event == 'h') gpu.was_silent = true;
    if (event == 't' || event == 'x') gpu.times_out = true;
    if (event == 'h' || event == 'r') gpu.facts.call_is_overdue = event == 'h';
    if (event == 'x' || event == 'e' || event == 'c') gpu.facts.awaits_reset = event == 'x';
    if (event == 'x' || event == 'c') gpu.has_fault = event == 'x';
    if (event == 'o') gpu.facts.presence = gpu.watched() ? Presence::kExcluded : Presence::kInUse;
    if (event == 'p') gpu.facts.last_return = now_;
    if (event == 't') machine_.OnTimeout(name, now_);
    if (event == 'x') machine_.OnFirmwareTimeout(name, now_);
    if (event == 'd') machine_.OnProbeAbandoned(name, now_);
    if (event == 'm') machine_.OnModuleReloaded(now_);
    if (event == 'c') {
      machine_.OnCleared(name);
      gpu.times_out = false;
    }
    if (event == 'w') Wait(30s);
    Decide();
  }

  // If nothing heals, the probes that it asks for withdraw the silent GPUs and no others.
  void CheckWithdrawal() {
    RunProbes(30s);
    for (int i = 0; i < size(); ++i) {
      const Truth& gpu = gpus_[i];
      if (!gpu.watched()) continue;
      const bool is_silent = gpu.times_out || gpu.facts.call_is_overdue;
      Require(!is_silent || IsOut(i), "a silent GPU is still offered");
      Require(gpu.was_silent || !IsOut(i), "a good GPU stays out");
    }
  }

  // If all heals, those probes bring back each GPU that does not await a reset.
  void CheckRecovery() {
    for (Truth& gpu : gpus_) gpu.times_out = gpu.facts.call_is_overdue = false;
    Decide();
    RunProbes(10min);
    for (int i = 0; i < size(); ++i) {
      if (!gpus_[i].watched() || gpus_[i].facts.awaits_reset) continue;
      Require(!IsOut(i) && !driver_is_silent_, "a GPU does not return");
      Require(!machine_.NextProbe(Name(i)) && !machine_.IsUndecided(Name(i)), "it does not settle");
    }
  }

  // For each GPU its state, "!" if it is Unhealthy, and the seconds until its next probe.
  std::string Text() const {
    constexpr const char* kStates[] = {"ok", "suspect", "silent", "trial", "blamed"};
    std::string text;
    for (int i = 0; i < size(); ++i) {
      if (i > 0) text += ' ';
      text += kStates[static_cast<int>(machine_.StateOf(Name(i)))];
      if (IsOut(i)) text += '!';
      if (const auto next = machine_.NextProbe(Name(i)))
        text += "@" + std::to_string((std::max(*next, now_) - now_) / 1s);
    }
    return text;
  }
  Responsiveness& machine() { return machine_; }
  MonoTime now() const { return now_; }
  // The first rule that was broken; empty if none was.
  const std::string& violation() const { return violation_; }

 private:
  struct Truth {
    Responsiveness::GpuFacts facts{.presence = Presence::kInUse};
    // All since its last answer.
    bool was_silent = false, times_out = false, has_fault = false, was_out = false;
    bool may_be_blamed = false;  // another GPU has answered meanwhile, or there was none

    bool watched() const { return facts.presence != Presence::kExcluded; }
    auto operator<=>(const Truth&) const = default;
  };

  static std::string Name(int i) { return {static_cast<char>('0' + i)}; }
  int size() const { return static_cast<int>(gpus_.size()); }
  bool IsDue(int i) const { return machine_.NextProbe(Name(i)).value_or(MonoTime::max()) <= now_; }
  bool IsOut(int i) const { return gpus_[i].has_fault || machine_.IsWithheld(Name(i)); }
  void Require(bool holds, const char* otherwise) {
    if (!holds && violation_.empty()) violation_ = otherwise;
  }

  void Answer(int i, bool lost) {
    const bool counts = CanHappen('a', i);
    machine_.OnAnswer(Name(i), now_);
    if (!counts) return;
    gpus_[i] = {.facts = gpus_[i].facts};
    gpus_[i].facts.presence = lost ? Presence::kLost : Presence::kInUse;
    for (Truth& other : gpus_) other.may_be_blamed |= other.was_silent;
    Require(!IsDue(i), "it is probed in a busy loop");
  }

  void Wait(Duration time) {
    now_ += time;
    if (!driver_is_silent_) return;
    machine_.OnDriverBlocked();
    for (Truth& gpu : gpus_) gpu.was_out = true;
  }

  void RunProbes(Duration wait) {
    for (int round = 0; round < 2; ++round) {
      for (int i = 0; i < size(); ++i) {
        if (IsDue(i)) Do(gpus_[i].times_out ? 't' : 'a', i);
      }
      if (round == 0) Wait(wait);
    }
  }

  void Decide() {
    int in_use = 0;
    for (int i = 0; i < size(); ++i) {
      machine_.SetFacts(Name(i), gpus_[i].facts, now_);
      if (gpus_[i].facts.presence == Presence::kInUse) ++in_use;
    }
    const Responsiveness::Decision decision = machine_.Decide();
    if (decision.silence_began || decision.silence_ended)
      driver_is_silent_ = decision.silence_began;
    for (int i = 0; i < size(); ++i) {
      Truth& gpu = gpus_[i];
      const std::string name = Name(i);
      const bool is_alone = in_use == (gpu.facts.presence == Presence::kInUse ? 1 : 0);
      gpu.may_be_blamed |= gpu.was_silent && (is_alone || !gpu.watched());
      if (std::ranges::count(decision.timed_out, name) +
              std::ranges::count(decision.hanging, name) >
          0) {
        Require(gpu.may_be_blamed || gpu.has_fault,
                "it is blamed although no other GPU has answered");
        gpu.has_fault = true;
      }
      const bool is_out = IsOut(i);
      Require(is_out || !gpu.was_out, "it is offered again without its own answer");
      Require(!is_out || gpu.was_out || gpu.was_silent, "a GPU that answers is withdrawn");
      gpu.was_out = is_out;
      Require(!gpu.times_out || machine_.IsPaused(name), "its gate is open after a timeout");
      if (!gpu.watched() || gpu.facts.call_is_overdue || (gpu.times_out && gpu.facts.awaits_reset))
        Require(!machine_.NextProbe(name), "it is probed although it must be left alone");
    }
  }

  MonoTime now_{1h};
  bool driver_is_silent_ = false;
  std::vector<Truth> gpus_;
  Responsiveness machine_;
  std::string violation_;
};

SilenceModel AfterEvents(int gpus, const std::string& events, bool have_answered = true) {
  SilenceModel model(gpus, have_answered);
  std::istringstream words(events);
  for (std::string word; words >> word;) model.Do(word[0], word.size() > 1 ? word[1] - '0' : 0);
  EXPECT_EQ(model.violation(), "") << events;
  return model;
}

// The number of GPUs, the length of the sequences, and whether the GPUs have answered before.
class AllSequencesTest : public testing::TestWithParam<std::tuple<int, int, bool>> {};

// Sequences that lead to the same state are continued only once.
TEST_P(AllSequencesTest, KeepTheRules) {
  const auto [gpus, length, have_answered] = GetParam();
  std::set<SilenceModel> seen = {SilenceModel(gpus, have_answered)};
  std::vector<std::pair<const SilenceModel*, std::string>> open = {{&*seen.begin(), ""}};
  for (int step = 0; step < length; ++step) {
    for (const auto& [before, earlier] : std::exchange(open, {})) {
      for (const char event : std::string_view("althrxecow")) {
        for (int i = 0; i < gpus; ++i) {
          if (!before->CanHappen(event, i)) continue;
          SilenceModel model = *before;
          model.Do(event, i);
          const auto [stored, is_new] = seen.insert(model);
          if (!is_new) continue;
          open.emplace_back(&*stored,
                            earlier + std::string{' ', event, static_cast<char>('0' + i)});
          model.CheckWithdrawal();
          model.CheckRecovery();
          ASSERT_EQ(model.violation(), "") << "after" << open.back().second;
        }
      }
    }
  }
}

INSTANTIATE_TEST_SUITE_P(Responsiveness, AllSequencesTest,
                         testing::Values(std::tuple(1, 8, false), std::tuple(2, 6, true),
                                         std::tuple(2, 5, false), std::tuple(3, 4, true),
                                         std::tuple(3, 4, false)));

TEST(ResponsivenessTest, FollowsEachRule) {
  const struct {
    const char* rule;
    int gpus;
    const char* events;
    const char* expected;
  } rows[] = {
      {"a timeout asks the others", 2, "t0", "suspect@60 ok@0"},
      {"their answer blames it", 2, "t0 a1", "blamed!@60 ok"},
      {"also that of a lost GPU", 2, "t0 l1", "blamed!@60 ok"},
      {"the only GPU is blamed at once", 1, "t0", "blamed!@60"},
      {"also for a hang", 1, "h0", "blamed!"},
      {"also beside a lost GPU", 2, "l1 t0", "blamed!@60 ok"},
      {"also beside an excluded GPU", 2, "o1 h0", "blamed! ok"},
      {"pauses double", 2, "t0 a1 w w t0", "blamed!@120 ok"},
      {"up to tenfold", 1, "t0 t0 t0 t0 t0 t0", "blamed!@600"},
      {"also if the probe is dropped", 1, "t0 w w d0", "blamed!@120"},
      {"they start over after an answer", 1, "t0 w w a0 t0", "blamed!@60"},
      {"an answer from before the pause is ignored", 2, "t1 x0 a0", "blamed! silent@60"},
      {"a hang gets the grace period", 2, "h0 a1 a1", "suspect ok@30"},
      {"and is then blamed", 2, "h0 a1 w a1", "blamed! ok"},
      {"unless its calls return", 2, "h0 a1 w p0 a1", "suspect ok@30"},
      {"a call that has only waited costs nothing", 2, "h0 a1 r0", "ok ok"},
      {"each hang gets its own grace period", 2, "h0 a1 r0 w h0 a1", "suspect ok@30"},
      {"a pause follows a blamed hang", 1, "h0 w r0", "blamed!@60"},
      {"if none answers, none is blamed", 2, "t0 h1", "silent@60 silent"},
      {"not even at a second timeout", 2, "t0 t1 w w t0", "silent!@120 silent!@0"},
      {"blamed GPUs are no silent driver", 2, "x0 x1", "blamed! blamed!"},
      {"a return is no answer", 2, "h0 h1 w r1", "silent! ok!@0"},
      {"but it is followed by a probe", 2, "h0 h1 r1", "silent ok@0"},
      {"a GPU that still hangs stays out", 3, "h0 h1 h2 w r1 r2 a1", "trial! ok@30 ok!@0"},
      {"a short silence withdraws none", 2, "h0 h1 r1 a1", "trial ok@30"},
      {"silence restarts the grace period", 2, "h0 a1 h1 w r1 a1", "trial! ok@30"},
      {"the second chance comes at once", 2, "t0 h1 r1 a1", "trial!@0 ok"},
      {"and can be used", 2, "t0 h1 r1 a1 a0", "ok ok"},
      {"or missed", 2, "t0 h1 r1 a1 t0", "blamed!@120 ok"},
      {"there is none before a reset", 2, "t0 h1 x0 r1 a1", "blamed! ok"},
      {"XID 119 stops all probes", 2, "x0 w w", "blamed! ok"},
      {"until a reset is seen", 2, "x0 e0", "blamed!@0 ok"},
      {"a new module ends the pause", 1, "t0 m", "blamed!@0"},
      {"a cleared GPU must answer first", 2, "x0 c0 a1", "ok!@0 ok"},
      {"clearing does not end a hang", 1, "h0 c0", "blamed!"},
      {"a suspect that was excluded must answer", 2, "t0 o0 a1 o0", "trial!@60 ok"},
  };
  for (const auto& row : rows)
    EXPECT_EQ(AfterEvents(row.gpus, row.events).Text(), row.expected) << row.rule;
}

TEST(ResponsivenessTest, SilenceBeforeTheFirstAnswerWithdrawsAtOnce) {
  EXPECT_EQ(AfterEvents(3, "t0 h1", /*have_answered=*/false).Text(), "suspect!@60 suspect! ok@0");
}

TEST(ResponsivenessTest, ANewHoldOffRestartsThePause) {
  SilenceModel model = AfterEvents(1, "t0 t0");
  model.machine().Configure({.first_pause = 60s, .grace = 1s}, model.now());
  EXPECT_EQ(model.Text(), "blamed!@120");
  model.machine().Configure({.first_pause = 5s}, model.now());
  EXPECT_EQ(model.Text(), "blamed!@5");
}

TEST(ResponsivenessTest, TellsWhatResetsAndSessionsMustWaitFor) {
  const struct {
    const char* events;
    Silence silence;  // of GPU 0, like the next one
    bool undecided, awaits_answer, none_answers, any_paused;
  } rows[] = {
      {"", Silence::kNone, false, false, false, false},
      {"t0", Silence::kNone, true, true, false, true},
      {"t0 x0", Silence::kTimedOut, true, true, false, true},
      {"t0 a1", Silence::kTimedOut, false, false, false, true},
      {"x0 o0", Silence::kTimedOut, false, false, false, true},
      {"x0 o1", Silence::kTimedOut, false, false, false, true},
      {"x0 x1", Silence::kTimedOut, false, false, true, true},
      {"x0 c0", Silence::kNone, true, false, false, false},
      {"h0", Silence::kNone, true, false, false, false},
      {"h0 h1", Silence::kNone, false, false, true, false},
      {"h0 h1 o0 o1", Silence::kNone, false, false, false, false},
      {"h0 a1 w a1", Silence::kHangs, false, false, false, true},
      {"h0 a1 w a1 r0", Silence::kHangReturned, false, false, false, true},
      {"h0 a1 w a1 r0 w w t0", Silence::kTimedOut, false, false, false, true},
  };
  for (const auto& row : rows) {
    SCOPED_TRACE(row.events);
    const Responsiveness machine = AfterEvents(2, row.events).machine();
    EXPECT_EQ(machine.SilenceOf("0"), row.silence);
    EXPECT_EQ(machine.IsUndecided("0"), row.undecided);
    EXPECT_EQ(machine.AwaitsAnyAnswer(), row.awaits_answer);
    EXPECT_EQ(machine.NoGpuAnswers(), row.none_answers);
    EXPECT_EQ(machine.AnyIsPaused(), row.any_paused);
  }
}

}  // namespace
}  // namespace ndp::health
