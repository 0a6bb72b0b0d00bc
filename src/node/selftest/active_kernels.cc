#include "selftest/active_kernels.h"

#include <fmt/format.h>

#include <bit>
#include <cmath>

namespace ndp::selftest {
namespace {

// Each step of the hash is a bijection, so one wrong result always shows.
constexpr char kUnitPtx[] = R"(.version {version}
.target sm_{sm}
.address_size 64
.visible .entry run(.param .u64 out, .param .u64 info, .param .u32 seed, .param .u32 rounds,
                    .param .u32 keep, .param .u32 set, .param .u32 hurt)
{{
.reg .pred %p, %q;
.reg .b32 %t, %b, %sm, %x, %h, %i, %keep, %set, %hurt, %s, %a<10>, %r<4>;
.reg .b64 %o, %w, %c0, %c1, %d<6>;
.shared .b32 tile[512];
mov.u32 %t, %tid.x; mov.u32 %b, %ctaid.x; mov.u32 %sm, %smid;
ld.param.u32 %x, [seed]; ld.param.u32 %i, [rounds];
ld.param.u32 %keep, [keep]; ld.param.u32 %set, [set]; ld.param.u32 %hurt, [hurt];
mad.lo.u32 %x, %t, 2654435761, %x;
mov.u32 %h, 0;
setp.eq.u32 %q, %sm, %hurt; setp.eq.and.u32 %q, %t, 37, %q;
mov.u64 %c0, %clock64;
again:
{operands}
{body}
setp.eq.and.u32 %p, %i, 3, %q; @%p xor.b32 %r0, %r0, 1;
{fold}
sub.u32 %i, %i, 1; setp.ne.u32 %p, %i, 0; @%p bra again;
ld.param.u64 %o, [out]; cvta.to.global.u64 %o, %o;
mad.lo.u32 %s, %b, 512, %t; mad.wide.u32 %o, %s, 4, %o; st.global.u32 [%o], %h;
bar.sync 0;
setp.ne.u32 %p, %t, 0; @%p ret;
mov.u64 %c1, %clock64; sub.u64 %c1, %c1, %c0; cvt.u32.u64 %s, %c1;
ld.param.u64 %o, [info]; cvta.to.global.u64 %o, %o; mad.wide.u32 %o, %b, 8, %o;
st.global.v2.u32 [%o], {{%sm, %s}};
ret;
}}
)";

constexpr char kOperandPtx[] =
    "mad.lo.u32 %x, %x, 747796405, 2891336453; shr.u32 %s, %x, 16; xor.b32 %s, %s, %x; "
    "and.b32 %s, %s, %keep; or.b32 %a{}, %s, %set;";
constexpr char kFoldPtx[] =
    "xor.b32 %h, %h, %r{}; mul.lo.u32 %h, %h, 2246822519; shf.l.wrap.b32 %h, %h, %h, 13;";
constexpr char kPairsPtx[] =
    "mov.b64 %d0, {%a0, %a1}; mov.b64 %d1, {%a2, %a3}; mov.b64 %d2, {%a4, %a5}; ";

constexpr char kMemoryPtx[] = R"(.version 6.0
.target sm_35
.address_size 64
.visible .entry run(.param .u64 base, .param .u64 cells, .param .u64 seed, .param .u64 was,
                    .param .u64 now, .param .u32 mode, .param .u64 errors)
{
.reg .pred %p, %reads, %writes;
.reg .b32 %r<4>;
.reg .b64 %base, %n, %seed, %was, %now, %err, %i, %step, %at, %u, %v, %a, %b, %old;
ld.param.u64 %base, [base]; ld.param.u64 %n, [cells]; ld.param.u64 %seed, [seed];
ld.param.u64 %was, [was]; ld.param.u64 %now, [now]; ld.param.u64 %err, [errors];
cvta.to.global.u64 %base, %base; cvta.to.global.u64 %err, %err;
ld.param.u32 %r0, [mode]; setp.ne.u32 %reads, %r0, 2; setp.ne.u32 %writes, %r0, 1;
mov.u32 %r0, %ctaid.x; mov.u32 %r1, %ntid.x; mov.u32 %r2, %tid.x; mov.u32 %r3, %nctaid.x;
cvt.u64.u32 %i, %r2; mad.wide.u32 %i, %r0, %r1, %i; mul.wide.u32 %step, %r1, %r3;
again:
setp.ge.u64 %p, %i, %n; @%p ret;
mad.lo.u64 %at, %i, 16, %base;
mad.lo.u64 %u, %i, 0x9E3779B97F4A7C15, %seed; shr.u64 %v, %u, 29; xor.b64 %v, %v, %u;
@!%reads bra write;
ld.global.v2.u64 {%a, %b}, [%at];
xor.b64 %a, %a, %u; xor.b64 %b, %b, %v;
setp.ne.u64 %p, %a, %was; setp.ne.or.u64 %p, %b, %was, %p;
@!%p bra write;
atom.global.add.u64 %old, [%err], 1; st.global.u64 [%err+8], %i;
write:
xor.b64 %a, %u, %now; xor.b64 %b, %v, %now;
@%writes st.global.v2.u64 [%at], {%a, %b};
add.u64 %i, %i, %step; bra again;
}
)";

using MaskPair = std::array<OperandMask, 2>;
constexpr MaskPair kAnyBits = {{{0xFFFFFFFF, 0}, {0xFFFFFFFF, 0}}};
constexpr MaskPair kFp32 = {{{0x81FFFFFF, 0x3E000000}, {0xBFFFFFFF, 0}}};
constexpr MaskPair kFp16 = {{{0x87FF87FF, 0x38003800}, {0xBFFFBFFF, 0}}};
constexpr MaskPair kBf16 = {{{0x81FF81FF, 0x3E003E00}, {0xBFFFBFFF, 0}}};
constexpr MaskPair kFp64 = {{{0x803FFFFF, 0x3FC00000}, {0xBFFFFFFF, 0}}};

std::string MatrixPtx(std::string_view shape, std::string_view types) {
  return fmt::format(
      "mma.sync.aligned.{}.row.col.{} {{%r0, %r1, %r2, %r3}}, {{%a0, %a1, %a2, %a3}}, "
      "{{%a4, %a5}}, {{%a6, %a7, %a8, %a9}};",
      shape, types);
}

UnitRegisters IntegerRound(const UnitRegisters& a) {
  return {a[0] * a[1] + a[2], static_cast<std::uint32_t>(std::uint64_t{a[0]} * a[1] >> 32U),
          static_cast<std::uint32_t>(std::popcount(a[2]))};
}

UnitRegisters Fp32Round(const UnitRegisters& a) {
  const auto number = [&](std::size_t i) { return std::bit_cast<float>(a[i]); };
  return {std::bit_cast<std::uint32_t>(std::fma(number(0), number(1), number(2)))};
}

UnitRegisters Fp64Round(const UnitRegisters& a) {
  const auto number = [&](std::size_t i) {
    return std::bit_cast<double>(std::uint64_t{a[2 * i + 1]} << 32U | a[2 * i]);
  };
  const auto bits = std::bit_cast<std::uint64_t>(std::fma(number(0), number(1), number(2)));
  return {static_cast<std::uint32_t>(bits), static_cast<std::uint32_t>(bits >> 32U)};
}

}  // namespace

// FP8 is left out: on Hopper, its mma.sync compiles to FP16 instructions.
std::vector<ArithmeticUnit> ArithmeticUnits() {
  const std::string pairs = kPairsPtx;
  return {
      {"int", "6.0", 35, 3, 3, kAnyBits,
       "mad.lo.u32 %r0, %a0, %a1, %a2; mul.hi.u32 %r1, %a0, %a1; popc.b32 %r2, %a2;", IntegerRound},
      {"fp32", "6.0", 35, 3, 1, kFp32, "fma.rn.f32 %r0, %a0, %a1, %a2;", Fp32Round},
      {"fp64", "6.0", 35, 6, 2, kFp64,
       pairs + "fma.rn.f64 %d4, %d0, %d1, %d2; mov.b64 {%r0, %r1}, %d4;", Fp64Round},
      {"fp16", "6.0", 53, 3, 1, kFp16, "fma.rn.f16x2 %r0, %a0, %a1, %a2;"},
      {"sfu", "6.0", 35, 4, 4, kFp32,
       "ex2.approx.f32 %r0, %a0; abs.f32 %s, %a1; rsqrt.approx.f32 %r1, %s; "
       "sin.approx.f32 %r2, %a2; rcp.approx.f32 %r3, %a3;"},
      {"shared", "6.0", 35, 2, 2, kAnyBits,
       "mov.u64 %o, tile; mad.wide.u32 %w, %t, 4, %o; st.shared.u32 [%w], %a0; bar.sync 0; "
       "add.u32 %s, %t, %i; and.b32 %s, %s, 511; mad.wide.u32 %w, %s, 4, %o; "
       "ld.shared.u32 %r0, [%w]; bar.sync 0; and.b32 %s, %i, 31; "
       "shfl.sync.bfly.b32 %r1, %a1, %s, 31, -1;"},
      {"mma-fp16", "6.5", 75, 7, 4, kFp16,
       "mma.sync.aligned.m16n8k8.row.col.f32.f16.f16.f32 {%r0, %r1, %r2, %r3}, {%a0, %a1}, {%a2}, "
       "{%a3, %a4, %a5, %a6};"},
      {"mma-int8", "7.0", 80, 10, 4, kAnyBits, MatrixPtx("m16n8k32", "s32.s8.s8.s32")},
      {"mma-bf16", "7.0", 80, 10, 4, kBf16, MatrixPtx("m16n8k16", "f32.bf16.bf16.f32")},
      {"mma-tf32", "7.0", 80, 10, 4, kFp32, MatrixPtx("m16n8k8", "f32.tf32.tf32.f32")},
      {"mma-fp64", "7.0", 80, 8, 4, kFp64,
       pairs + "mov.b64 %d3, {%a6, %a7}; mma.sync.aligned.m8n8k4.row.col.f64.f64.f64.f64 "
               "{%d4, %d5}, {%d0}, {%d1}, {%d2, %d3}; mov.b64 {%r0, %r1}, %d4; "
               "mov.b64 {%r2, %r3}, %d5;"}};
}

std::string UnitPtx(const ArithmeticUnit& unit) {
  std::string operands;
  for (unsigned i = 0; i < unit.operands; ++i) {
    operands += (i > 0 ? "\n" : "") + fmt::format(kOperandPtx, i);
  }
  std::string fold;
  for (unsigned i = 0; i < unit.results; ++i)
    fold += (i > 0 ? "\n" : "") + fmt::format(kFoldPtx, i);
  return fmt::format(fmt::runtime(kUnitPtx), fmt::arg("version", unit.ptx_version),
                     fmt::arg("sm", unit.oldest_gpu), fmt::arg("operands", operands),
                     fmt::arg("body", unit.instructions), fmt::arg("fold", fold));
}

std::uint32_t HashOnProcessor(const ArithmeticUnit& unit, std::uint32_t thread, std::uint32_t seed,
                              std::uint32_t rounds, OperandMask mask) {
  std::uint32_t random = thread * 2654435761U + seed;
  std::uint32_t hash = 0;
  for (std::uint32_t round = 0; round < rounds; ++round) {
    UnitRegisters operands{};
    for (unsigned i = 0; i < unit.operands; ++i) {
      random = random * 747796405U + 2891336453U;
      operands[i] = ((random ^ random >> 16U) & mask.keep) | mask.set;
    }
    const UnitRegisters results = unit.on_processor(operands);
    for (unsigned i = 0; i < unit.results; ++i)
      hash = std::rotl((hash ^ results[i]) * 2246822519U, 13);
  }
  return hash;
}

const char* MemoryPtx() { return kMemoryPtx; }

}  // namespace ndp::selftest
