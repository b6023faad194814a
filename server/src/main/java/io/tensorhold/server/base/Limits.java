package io.tensorhold.server.base;

import io.tensorhold.wire.WireLimits;

/**
 * Limits of a server, which are named in the errors they cause; {@link WireLimits} has those that
 * clients share.
 */
public final class Limits {
  /** Size of the name of a model or parameter in UTF-8. */
  public static final int NAME_BYTES = WireLimits.NAME_BYTES;

  /** Number of parameters of a model. */
  public static final int PARAMETERS = 100_000;

  /**
   * Size of a model's catalog entry, which has to fit one message; the rest of {@link
   * WireLimits#MESSAGE_BYTES} is for the fields around it.
   */
  public static final int MODEL_BYTES = WireLimits.MESSAGE_BYTES - 1024;

  /** Number of versions of a model, including those being sealed. */
  public static final int VERSIONS = 4096;

  /** Of them, those of backups: who may only back up must not take the place of all others. */
  public static final int BACKUP_VERSIONS = 1024;

  /** Stored bytes of a model's tensors; sums of sizes must not overflow. */
  public static final long STORED_BYTES = 1L << 60;

  /** Length of a chain of forks. */
  public static final int FORK_DEPTH = 64;

  /** Number of parents of a parameter of an edition; a longer chain begins anew at its oldest. */
  public static final int EDITION_DEPTH = 16;

  /** Parents of all parameters of an edition, which its description lists: chains are shorter. */
  public static final int EDITION_PARENTS = 100_000;

  /** Number of characters of a commit's title and description. */
  public static final int COMMIT_CHARS = 16 << 10;

  /** Size of a model's metadata, keys and values together. */
  public static final int METADATA_BYTES = 1 << 20;

  /**
   * Number of elements of a block: 2 MiB of f32, or 6 MiB with the state of Adam, must fit a log
   * entry.
   */
  public static final int BLOCK_ELEMENTS = 1 << 19;

  /** The same with 16 past weights for delay compensation. */
  public static final int DELAY_BLOCK_ELEMENTS = 1 << 16;

  /**
   * Heap memory of one parsed request, by a conservative estimate. A model with {@link #PARAMETERS}
   * parameters and separate optimizers takes some 90 MB; no valid request of 8 MiB exceeds this.
   */
  public static final long REQUEST_HEAP_BYTES = 128L << 20;

  /**
   * Size of a log entry with headers. Ratis makes a leader step down if an entry does not fit its
   * message, so pushes are checked against this limit before they are appended.
   */
  public static final int ENTRY_BYTES = 7 << 20;

  /** Size of a log entry from which on a checkpoint begins the next one. */
  public static final int ENTRY_TARGET_BYTES = 1 << 20;

  /**
   * Size of the stored blocks, weights and optimizer state, that the pushes of one entry update.
   */
  public static final long TOUCHED_BYTES = 96L << 20;

  /** Number of elements of a table's row. */
  public static final int TABLE_DIM = 1 << 14;

  /** Number of gradients that the admission of a row can require. */
  public static final int ADMISSION_COUNT = 255;

  /** Number of gradients after which a table's admission halves its counts. */
  public static final int ADMISSION_WINDOW = 1 << 22;

  /**
   * Size of a shard's admission sketches. With its other metadata they are a record below 2 GiB.
   */
  public static final long SKETCH_BYTES = (2L << 30) - (64 << 20);

  /** Number of rows in one message of a scan, and their size; up to 256 rows more are possible. */
  public static final int SCAN_ROWS = 1 << 14;

  public static final int SCAN_BYTES = 1 << 20;

  /** Scans of tables in progress on a server; any number can be open. */
  public static final int SCANS = 16;

  /** Bytes of all pushes that are received, and wait to be applied. */
  public static final long PUSHES_BYTES = 256L << 20;

  /** Time for which a push waits for these; then it is refused, and its client sends it again. */
  public static final int PUSH_WAIT_SECONDS = 10;

  /** Bytes of a shard's SSP pushes that come before their turn, besides one push of each rank. */
  public static final long EARLY_SSP_BYTES = 32L << 20;

  /** Bytes of responses that the client of one connection has yet to read. */
  public static final long CONNECTION_RESPONSE_BYTES = 64L << 20;

  /** The same of all connections together. */
  public static final long RESPONSE_BYTES = 4 * CONNECTION_RESPONSE_BYTES;

  /** Seconds after which a response of which nothing is read is ended. */
  public static final int UNREAD_SECONDS = 300;

  /** The same for the connection with the most unread responses while others wait for memory. */
  public static final int CONTESTED_UNREAD_SECONDS = 5;

  /** Bytes of responses of unary calls that all clients together have yet to read. */
  public static final long UNARY_RESPONSE_BYTES = 64L << 20;

  /**
   * Memory segments that one connection shares with a server; a client needs one, and two for a
   * moment.
   */
  public static final int SHARED_MEMORIES = 16;

  /** Number of threads for concurrent calls of one connection. */
  public static final int CLIENT_THREADS = 64;

  /** The same for all connections; beyond it, each connection still has one. */
  public static final int CALL_THREADS = 512;

  /** Number of ranks of a model. */
  public static final int WORKERS = 4096;

  /** Number of parts of one rank's step on one shard. */
  public static final int STEP_PARTS = 1 << 16;

  /**
   * Number of live workers' sessions of all models. One client can have at most as many as remain
   * for others.
   */
  public static final int WORKER_SESSIONS = 1 << 16;

  /**
   * Number of ended workers' sessions with plain numbers that are rejected by number; earlier ones
   * are rejected by rank. Other numbers identify workers' sessions themselves.
   */
  public static final int ENDED_SESSIONS = 4096;

  /** Number of ranks that the catalog knows as finished or lost, of models without workers. */
  public static final int IDLE_RANKS = 2 * WORKERS;

  /** Number of recorded deletions of models, whose responses can be repeated. */
  public static final int DELETIONS = 1024;

  /** Number of steps that a worker of a stale synchronous model can be ahead. */
  public static final int STALENESS = 1_000_000;

  /** Duration of a lease in milliseconds: minimum, default and maximum. */
  public static final int LEASE_MIN_MS = 1000;

  public static final int LEASE_DEFAULT_MS = 15_000;
  public static final int LEASE_MAX_MS = 3_600_000;

  /** Number of reports with a heartbeat, values of each, and bytes of their names. */
  public static final int REPORTS = 64;

  public static final int REPORTED_VALUES = 16;
  public static final int REPORTED_NAME_BYTES = 64;

  /** Time in milliseconds after which a rank is a straggler: default and maximum. */
  public static final int STRAGGLER_DEFAULT_MS = 30_000;

  public static final int STRAGGLER_MAX_MS = 86_400_000;

  /**
   * Number of sessions in a shard's deduplication table. Beyond it, a session of the client with
   * the most expires: the one that pushed longest ago.
   */
  public static final int SESSIONS = 4096;

  /** Number of applied pushes in a shard's deduplication table; beyond it, sessions expire too. */
  public static final int APPLIED_PUSHES = 1 << 20;

  /**
   * Number of ranges of expired sessions that a shard distinguishes: more than there are clients.
   */
  public static final int EXPIRED_RANGES = 4096;

  /** Number of pushes of one session: more than any makes, so that a larger number is an error. */
  public static final long SESSION_PUSHES = 1L << 48;

  /** Number of applied pushes of one session above its low-water mark. */
  public static final int SESSION_WINDOW = 1 << 16;

  /** Size of all identities, grants and tokens of access control. */
  public static final int ACCESS_BYTES = 1 << 20;

  /** Number of shards of a cluster. */
  public static final int SHARDS = 256;

  /**
   * Free bytes at which a log that could not be written is opened again, unless a quarter of {@code
   * disk.reserve} is less. Only an open log takes the deletions that free more.
   */
  public static final long REOPEN_LOG_BYTES = 16 << 20;

  private Limits() {}
}
