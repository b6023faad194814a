package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import java.io.EOFException;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.regex.Matcher;
import java.util.zip.CRC32C;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.apache.ratis.thirdparty.com.google.protobuf.UnsafeByteOperations;
import org.jspecify.annotations.Nullable;

/**
 * The index of a payload log: the location of each log entry's record, built by a scan of the
 * segments.
 *
 * <p>A record is found by its entry's term and index. One of another term does not replace it: a
 * new leader's payload may be on disk before Ratis has truncated the entries in its place. Of two
 * records of one entry the later one is valid. Records that the log does not refer to are never
 * read, so that neither a torn last record nor truncated ones need a mark on disk. Thread-safe for
 * reads.
 */
final class PayloadIndex {
  /** Where a record is. */
  record Location(Path segment, long offset, PayloadRecord record) {
    long end() {
      return offset + record.length();
    }
  }

  /** Thrown if a payload is not there, or is not the one that the log refers to. */
  static final class LostPayloadException extends IOException {
    private static final long serialVersionUID = 1;

    LostPayloadException(String message) {
      super(message);
    }
  }

  /** A log entry, in the order of indexes. */
  private record Key(long index, long term) implements Comparable<Key> {
    static Key lowest(long index) {
      return new Key(index, Long.MIN_VALUE);
    }

    @Override
    public int compareTo(Key other) {
      return index != other.index
          ? Long.compare(index, other.index)
          : Long.compare(term, other.term);
    }
  }

  private final GroupLog log;
  private final ConcurrentSkipListMap<Key, Location> records = new ConcurrentSkipListMap<>();

  /** Segments by epoch, with their highest log index; −1 if they are empty. */
  private final ConcurrentSkipListMap<Long, Long> segments = new ConcurrentSkipListMap<>();

  /** Shared by the records of a segment: a path takes more heap than all else of one. */
  private Path lastSegment;

  private PayloadIndex(GroupLog log) {
    this.lastSegment = log.payloads();
    this.log = log;
  }

  /**
   * Builds the index of a group's payloads. All of them are on disk then: an earlier process may
   * have left them to the operating system, as {@link FsyncPolicy#NEVER} does.
   */
  static PayloadIndex scan(GroupLog log) throws IOException {
    PayloadIndex index = new PayloadIndex(log);
    for (Path file : FileUtil.list(log.payloads())) {
      Matcher name = GroupLog.PAYLOAD_SEGMENT.matcher(String.valueOf(file.getFileName()));
      if (name.matches()) {
        index.begin(Long.parseUnsignedLong(name.group(1), 16));
      }
    }
    for (long epoch : index.segments.keySet()) {
      FileUtil.force(log.payloadSegment(epoch));
      index.scan(epoch);
    }
    if (!index.segments.isEmpty()) {
      FileUtil.force(log.payloads());
    }
    return index;
  }

  private void scan(long epoch) throws IOException {
    Path segment = log.payloadSegment(epoch);
    byte[] head = new byte[PayloadRecord.HEADER_BYTES];
    try (RandomAccessFile in = new RandomAccessFile(segment.toFile(), "r")) {
      long size = in.length();
      for (long at = 0; at + head.length <= size; ) {
        in.seek(at);
        in.readFully(head);
        PayloadRecord record = PayloadRecord.read(ByteBuffer.wrap(head));
        if (record == null || record.epoch() != epoch) {
          // Continue, so that damage in the middle does not look like the end.
          at += PayloadRecord.PAGE_BYTES;
        } else {
          add(new Location(segment, at, record));
          at += record.length();
        }
      }
    }
  }

  /** The last log index with a record; 0 if there is none. */
  long last() {
    return records.isEmpty() ? 0 : records.lastKey().index;
  }

  /** An epoch that no segment has had. */
  long nextEpoch() {
    return segments.isEmpty() ? 1 : segments.lastKey() + 1;
  }

  void begin(long epoch) {
    segments.put(epoch, -1L);
  }

  /** Adds a record, which replaces an earlier one of its log entry. */
  void add(Location location) {
    PayloadRecord record = location.record();
    if (!location.segment().equals(lastSegment)) {
      lastSegment = location.segment();
    }
    records.put(
        new Key(record.index(), record.term()),
        new Location(lastSegment, location.offset(), record));
    segments.merge(record.epoch(), record.index(), Math::max);
  }

  /**
   * Removes all records before a log index.
   *
   * @return epochs of the segments that are empty now, each until it is {@linkplain #forget
   *     forgotten}; the last segment stays, since no epoch is used twice
   */
  List<Long> removeBefore(long index) {
    records.headMap(Key.lowest(index)).clear();
    return segments.headMap(nextEpoch() - 1).entrySet().stream()
        .filter(segment -> segment.getValue() < index)
        .map(Map.Entry::getKey)
        .toList();
  }

  /** Forgets an empty segment, whose file is gone. */
  void forget(long epoch) {
    segments.remove(epoch);
  }

  @Nullable Location find(long term, long index) {
    return records.get(new Key(index, term));
  }

  /** The {@link PayloadRecord#completeIndex} of a log entry's record; −1 without one. */
  long completeIndex(long term, long index) {
    Location found = find(term, index);
    return found == null ? -1 : found.record().completeIndex();
  }

  /**
   * Reads a payload.
   *
   * @throws LostPayloadException naming file and byte, if it is missing or does not match the
   *     reference
   * @throws IOException if the disk can't read it now
   */
  ByteString read(long term, long index, PayloadReference reference) throws IOException {
    Location at = find(term, index);
    if (at == null || !at.record().payload().equals(reference)) {
      Map.Entry<Key, Location> before = records.lowerEntry(Key.lowest(index));
      throw new LostPayloadException(
          "the payload of log index %d is not %s"
              .formatted(
                  index,
                  before == null
                      ? "in " + log.payloads()
                      : "at byte %d of %s"
                          .formatted(before.getValue().end(), before.getValue().segment())));
    }
    byte[] payload = new byte[reference.bytes()];
    // Not a channel: an interrupted thread would close it for all others.
    try (RandomAccessFile in = new RandomAccessFile(at.segment().toFile(), "r")) {
      in.seek(at.offset() + PayloadRecord.HEADER_BYTES);
      in.readFully(payload);
    } catch (EOFException e) {
      throw damaged(at, "ends early");
    }
    CRC32C crc = new CRC32C();
    crc.update(payload);
    if ((int) crc.getValue() != reference.crc()) {
      throw damaged(at, "has CRC-32C %08x".formatted((int) crc.getValue()));
    }
    return UnsafeByteOperations.unsafeWrap(payload);
  }

  private static LostPayloadException damaged(Location at, String how) {
    return new LostPayloadException(
        "the record at byte %d of %s is damaged: its payload, log index %d, %s; expected %08x"
            .formatted(
                at.offset(), at.segment(), at.record().index(), how, at.record().payload().crc()));
  }
}
