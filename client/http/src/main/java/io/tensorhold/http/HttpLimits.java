package io.tensorhold.http;

import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.ModelSpec;

/** What all requests may take of the server's process together; each client has its share. */
final class HttpLimits {
  /** Of one answer that is in memory as a whole: the share of a client that is alone. */
  static final int ANSWER_BYTES = 16 << 20;

  /** Of {@link #lookupBytes}: at least one full share, and smaller ones beside it. */
  private static final long LOOKUP_BYTES =
      Math.max(5L * Lookup.FULL_BYTES / 2, Runtime.getRuntime().maxMemory() / 128);

  /** Connections: an idle one takes some 10 KB. */
  final Shares connections = new Shares(1024);

  /** Requests that are being looked up, and pieces of files that are being read. */
  final Shares work = new Shares(16);

  /** Forms and other short bodies that are being received: they wait, and must not hold work. */
  final Shares bodies = new Shares(128);

  /** Lookups of identities with a rate, by identity: they wait, and must not hold work. */
  final Shares pacedWork = new Shares(16);

  /** The same for their pieces of files. */
  final Shares pacedReads = new Shares(16);

  /** Large answers of the cluster that a {@link Lookup} holds. */
  final Shares lookupBytes = new Shares(LOOKUP_BYTES);

  /** The same for identities with a rate, by identity. */
  final Shares pacedLookupBytes = new Shares(LOOKUP_BYTES);

  /** Of the revisions whose files are being sent or hashed. */
  final HeldDescriptions descriptions = new HeldDescriptions(Runtime.getRuntime().maxMemory() / 3);

  /** Answers that are in memory as a whole, until they are sent. */
  final Shares answerBytes = new Shares(2L * ANSWER_BYTES);

  /** Files that are being sent, each with a small piece in memory. */
  final Shares files = new Shares(512);

  /** Large pieces of files, for clients that take them quickly. */
  final Shares largePieces = new Shares(32);

  /** Large files that are being received, each with two pieces in memory. */
  final Shares uploads = new Shares(64);

  /** Other requests of uploads; a commit holds 32 MiB outside of the heap. */
  final Shares changes = new Shares(8);

  /**
   * Refuses a commit that makes a repository too large for further ones. A file takes some 5 KiB in
   * both revisions, the plan and the server's copies; all of them may take half of the heap.
   */
  static void requireFewFiles(int before, int after) {
    long most = Runtime.getRuntime().maxMemory() / (10 << 10);
    if (after > most && after > before) {
      throw new TensorholdException(
          "LIMIT",
          "files of a repository: value=%d limit=%d; delete some, or raise TENSORHOLD_HEAP of the server"
              .formatted(after, most));
    }
  }

  /** The same with its tensors and aliases, each of which takes nearly as much as a file. */
  static void requireFewParameters(ModelSpec before, ModelSpec after) {
    long most = Runtime.getRuntime().maxMemory() / (8 << 10);
    long count = ModelHandleCache.tensors(after);
    if (count > most && count > ModelHandleCache.tensors(before)) {
      throw new TensorholdException(
          "LIMIT",
          "tensors, aliases and other files of a repository: value=%d limit=%d; use tensorhold load, or raise TENSORHOLD_HEAP of the server"
              .formatted(count, most));
    }
  }
}
