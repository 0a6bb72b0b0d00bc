#include "sim_cuda/ptx.h"

#include <algorithm>
#include <cstring>

#include "base/text.h"

namespace ndp::sim {
namespace {

std::vector<std::string> WordsOf(std::string_view text) {
  constexpr std::string_view kBetween = " \t\r\n,()[]";
  std::vector<std::string> words;
  for (auto at = text.find_first_not_of(kBetween); at != std::string_view::npos;) {
    const auto end = text.find_first_of(kBetween, at);
    words.emplace_back(text.substr(at, end - at));
    at = text.find_first_not_of(kBetween, end);
  }
  return words;
}

std::size_t BytesOf(std::string_view type) { return type.ends_with("64") ? 8 : 4; }

}  // namespace

std::size_t PtxKernel::Declare(const std::string& name) {
  values_.push_back(0);
  return places_[name] = values_.size() - 1;
}

std::optional<PtxKernel> PtxKernel::Parse(std::string_view text) {
  const auto open = text.find('{');
  const auto close = text.rfind('}');
  if (close == std::string_view::npos || open > close) return std::nullopt;
  PtxKernel kernel;
  for (const char* name : {"%ctaid.x", "%ntid.x", "%tid.x"}) kernel.Declare(name);
  const std::vector<std::string> head = WordsOf(text.substr(0, open));
  for (std::size_t i = 0; i + 1 < head.size(); ++i) {
    if (head[i] == ".entry") kernel.name_ = head[i + 1];
    if (head[i] == ".target" && head[i + 1].starts_with("sm_")) {
      kernel.target_ = ParseWhole<unsigned>(head[i + 1].substr(3), 10).value_or(0);
    }
    if (head[i] == ".param" && i + 2 < head.size()) {
      kernel.parameters_.emplace_back(kernel.Declare(head[i + 2]), BytesOf(head[i + 1]));
    }
  }
  if (kernel.name_.empty() || kernel.target_ == 0 || head[0] != ".version") return std::nullopt;
  for (auto at = open + 1; at < close;) {
    const auto end = std::min(text.find(';', at), close);
    const std::vector<std::string> words = WordsOf(text.substr(at, end - at));
    if (!words.empty() && !kernel.ParseStatement(words)) return std::nullopt;
    at = end + 1;
  }
  return kernel;
}

bool PtxKernel::ParseStatement(std::vector<std::string> words) {
  if (words[0] == ".reg" && words.size() == 3) {
    const std::string& name = words[2];
    const auto bracket = name.find('<');
    if (bracket == std::string::npos) return Declare(name) > 0;
    const auto count =
        ParseWhole<unsigned>(name.substr(bracket + 1, name.size() - bracket - 2), 10);
    for (unsigned i = 0; i < count.value_or(0); ++i) {
      Declare(name.substr(0, bracket) + std::to_string(i));
    }
    return count.has_value();
  }
  struct Form {
    std::string_view name;
    Operation operation;
    std::size_t bytes, operands;
  };
  static constexpr Form kForms[] = {{"ld.param.u32", Operation::kMove, 4, 2},
                                    {"ld.param.u64", Operation::kMove, 8, 2},
                                    {"mov.u32", Operation::kMove, 4, 2},
                                    {"cvta.to.global.u64", Operation::kMove, 8, 2},
                                    {"add.u64", Operation::kAdd, 8, 3},
                                    {"mul.wide.u32", Operation::kMultiply, 8, 3},
                                    {"mad.lo.u32", Operation::kMultiplyAdd, 4, 4},
                                    {"shr.u32", Operation::kShiftRight, 4, 3},
                                    {"xor.b32", Operation::kXor, 4, 3},
                                    {"setp.ge.u32", Operation::kAtLeast, 4, 3},
                                    {"ld.global.u32", Operation::kLoad, 4, 2},
                                    {"st.global.u32", Operation::kStore, 4, 2},
                                    {"ret", Operation::kReturn, 0, 0}};
  Instruction instruction;
  if (words[0].starts_with('@') && words.size() > 1) {
    const auto guard = places_.find(words[0].substr(1));
    if (guard == places_.end()) return false;
    instruction.guard = guard->second;
    words.erase(words.begin());
  }
  const Form* form = std::ranges::find(kForms, words[0], &Form::name);
  if (form == std::end(kForms) || form->operands + 1 != words.size()) return false;
  instruction.operation = form->operation;
  instruction.bytes = form->bytes;
  for (std::size_t i = 1; i < words.size(); ++i) {
    if (!places_.contains(words[i])) {
      const auto constant = ParseWhole<std::uint64_t>(words[i], 10);
      if (!constant) return false;
      const std::size_t place = Declare(words[i]);
      values_[place] = *constant;
    }
    instruction.operands.push_back(places_.at(words[i]));
  }
  instructions_.push_back(std::move(instruction));
  return true;
}

bool PtxKernel::RunThread(std::vector<std::uint64_t>& values, const Memory& memory) const {
  for (const Instruction& each : instructions_) {
    if (each.guard && values[*each.guard] == 0) continue;
    const auto operand = [&](std::size_t i) { return values[each.operands[i]]; };
    std::uint64_t result = 0;
    switch (each.operation) {
      case Operation::kReturn:
        return true;
      case Operation::kMove:
        result = operand(1);
        break;
      case Operation::kAdd:
        result = operand(1) + operand(2);
        break;
      case Operation::kMultiply:
        result = operand(1) * operand(2);
        break;
      case Operation::kMultiplyAdd:
        result = operand(1) * operand(2) + operand(3);
        break;
      case Operation::kShiftRight:
        result = operand(1) >> std::min<std::uint64_t>(operand(2), 32);
        break;
      case Operation::kXor:
        result = operand(1) ^ operand(2);
        break;
      case Operation::kAtLeast:
        result = operand(1) >= operand(2) ? 1 : 0;
        break;
      case Operation::kLoad: {
        const std::byte* from = memory(operand(1), each.bytes);
        if (from == nullptr) return false;
        std::memcpy(&result, from, each.bytes);
        break;
      }
      case Operation::kStore: {
        std::byte* to = memory(operand(0), each.bytes);
        if (to == nullptr) return false;
        result = operand(1);
        std::memcpy(to, &result, each.bytes);
        continue;
      }
    }
    values[each.operands[0]] = each.bytes == 8 ? result : result & 0xFFFFFFFFU;
  }
  return true;
}

bool PtxKernel::Run(unsigned blocks, unsigned threads, void** parameters,
                    const Memory& memory) const {
  std::vector<std::uint64_t> start = values_;
  for (std::size_t i = 0; i < parameters_.size(); ++i) {
    std::memcpy(&start[parameters_[i].first], parameters[i], parameters_[i].second);
  }
  start[places_.at("%ntid.x")] = threads;
  for (unsigned block = 0; block < blocks; ++block) {
    start[places_.at("%ctaid.x")] = block;
    for (unsigned thread = 0; thread < threads; ++thread) {
      std::vector<std::uint64_t> values = start;
      values[places_.at("%tid.x")] = thread;
      if (!RunThread(values, memory)) return false;
    }
  }
  return true;
}

}  // namespace ndp::sim
