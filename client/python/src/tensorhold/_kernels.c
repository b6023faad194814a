// Encoders of gradients in one pass over memory, where NumPy needs up to six.
//
// codecs.py is the reference: results are equal bit for bit. Plain C without Python's API, so one
// library serves all versions of Python. Little-endian only; no pointer has to be aligned.
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#if defined(__x86_64__) && defined(__GLIBC__)
#define KERNEL __attribute__((target_clones("avx2", "default")))
#else
#define KERNEL
#endif
#define INLINE static inline __attribute__((always_inline))

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__ || __FLT_EVAL_METHOD__ != 0 || defined(__FAST_MATH__)
#error "needs little-endian IEEE 754 arithmetic in single precision"
#endif

enum { GROUP = 256, MAGNITUDE = 0x7FFFFFFF, INFINITE = 0x7F800000 };

typedef union {
  float value;
  uint32_t bits;
} F32;

INLINE uint32_t bits_at(const uint8_t *values, size_t i) {
  uint32_t bits;
  memcpy(&bits, values + 4 * i, 4);
  return bits;
}

// Magnitudes compare like their bits, and those of a NaN are above all others.
INLINE F32 largest(const uint8_t *values, size_t count) {
  int32_t most = 0;
  for (size_t i = 0; i < count; i++) {
    int32_t magnitude = (int32_t)(bits_at(values, i) & MAGNITUDE);
    most = magnitude > most ? magnitude : most;
  }
  return (F32){.bits = (uint32_t)most};
}

KERNEL float peak(const uint8_t *values, size_t count) { return largest(values, count).value; }

KERNEL void encode_bf16(const uint8_t *restrict values, size_t count, uint8_t *restrict out) {
  for (size_t i = 0; i < count; i++) {
    uint32_t bits = bits_at(values, i);
    uint32_t rounded = bits + 0x7FFF + (bits >> 16 & 1);  // half to even
    uint32_t nan = (bits & 0x80000000) | 0x7FC00000;
    uint16_t code = (uint16_t)(((int32_t)(bits & MAGNITUDE) > INFINITE ? nan : rounded) >> 16);
    memcpy(out + 2 * i, &code, 2);
  }
}

INLINE void q8_group(const uint8_t *restrict values, size_t count, uint8_t *restrict out) {
  F32 scale = largest(values, count), factor = {127.0f / scale.value};
  if (factor.bits == INFINITE) scale.bits = 0;
  memcpy(out, &scale, 4);
  if (scale.bits == 0 || scale.bits >= INFINITE) {
    memset(out + 4, 0, GROUP);
    return;
  }
  for (size_t i = 0; i < count; i++) {
    // Adding 1.5 * 2^23 rounds half to even, and leaves the integer in the lowest bits.
    F32 code = {(F32){.bits = bits_at(values, i)}.value * factor.value + 0x1.8p23f};
    out[4 + i] = (uint8_t)code.bits;
  }
  memset(out + 4 + count, 0, GROUP - count);
}

KERNEL void encode_q8_linear(const uint8_t *restrict values, size_t count, uint8_t *restrict out) {
  for (; count >= GROUP; count -= GROUP, values += 4 * GROUP, out += 4 + GROUP) {
    // The processor's own prefetching pauses while a group is read for the second time.
    for (int line = 0; count >= 4 * GROUP && line < 4 * GROUP; line += 64) {
      __builtin_prefetch(values + 3 * 4 * GROUP + line);
    }
    q8_group(values, GROUP, out);
  }
  if (count) q8_group(values, count, out);
}
