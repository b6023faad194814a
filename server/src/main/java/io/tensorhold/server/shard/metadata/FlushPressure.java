package io.tensorhold.server.shard.metadata;

/** How urgently dirty blocks and rows should be flushed. */
public enum FlushPressure {
  /** Not at all. */
  NONE,
  /** In the background. */
  SOON,
  /** Before the next entry is applied. */
  NOW
}
