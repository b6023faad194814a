package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.base.Limits;
import java.io.BufferedOutputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.regex.Matcher;
import java.util.stream.IntStream;
import java.util.zip.CRC32C;
import java.util.zip.CheckedOutputStream;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.MetadataProto;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.thirdparty.com.google.protobuf.CodedInputStream;
import org.apache.ratis.thirdparty.com.google.protobuf.CodedOutputStream;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A segment of Ratis's log, read and truncated while its group is not running.
 *
 * <p>Layout (Ratis 3): the 8 bytes "RaftLog1", then records of varint n, n bytes, CRC-32C of both,
 * big-endian. Zeros fill the file.
 *
 * @param first index of its first entry
 * @param last index of its last entry; null while it is open
 */
record RatisSegment(Path file, long first, @Nullable Long last) {
  private static final Logger log = LoggerFactory.getLogger(RatisSegment.class);
  private static final String HEADER = "RaftLog1";
  static final int HEADER_BYTES = 8;
  private static final int CRC_BYTES = 4;

  /** Term, index and content. */
  private static final int ENTRY_FIELDS = 3;

  /** What a disk writes whole or not at all. */
  private static final int PAGE_BYTES = 4096;

  /** Length of the longest number in an entry: fewer zeros may be a part of one. */
  private static final int NUMBER_BYTES = 8;

  /** More than the longest entry with its fields in Ratis. */
  private static final int MAX_RECORD_BYTES = Limits.ENTRY_BYTES + (2 << 20);

  /** A whole record, by offsets in its segment; {@code body} is that of the entry. */
  private record Span(int start, int body, int end) {
    LogEntryProto entry(ByteBuffer segment) throws IOException {
      return LogEntryProto.parseFrom(segment.slice(body, end - CRC_BYTES - body));
    }
  }

  /**
   * An entry.
   *
   * @param offset of its record in the segment
   * @param reference to its payload; null if it has none
   */
  record Entry(
      RatisSegment segment,
      int offset,
      long term,
      long index,
      @Nullable PayloadReference reference) {}

  /** The segments of a log, in order. */
  static List<RatisSegment> list(GroupLog group) throws IOException {
    List<RatisSegment> segments = new ArrayList<>();
    for (Path file : FileUtil.list(group.segments())) {
      Matcher name = GroupLog.SEGMENT.matcher(String.valueOf(file.getFileName()));
      if (name.matches()) {
        String last = name.group(2);
        segments.add(
            new RatisSegment(
                file, Long.parseLong(name.group(1)), last == null ? null : Long.valueOf(last)));
      }
    }
    segments.sort(Comparator.comparingLong(RatisSegment::first));
    return segments;
  }

  /** Index of the last whole entry; less than the first one's if there is none. */
  long lastIndex() throws IOException {
    return last != null ? last : first + spans(read()).size() - 1;
  }

  /** All whole entries. */
  List<Entry> entries() throws IOException {
    ByteBuffer bytes = read();
    List<Entry> entries = new ArrayList<>();
    for (Span span : spans(bytes)) {
      LogEntryProto entry = span.entry(bytes);
      entries.add(
          new Entry(
              this,
              span.start,
              entry.getTerm(),
              entry.getIndex(),
              entry.hasStateMachineLogEntry()
                  ? PayloadReference.of(entry.getStateMachineLogEntry().getLogData())
                  : null));
    }
    return entries;
  }

  /** The first entry in the bytes of a segment; null unless it is whole. */
  static @Nullable TermIndex firstEntry(ByteBuffer bytes) throws IOException {
    List<Span> spans = spans(bytes);
    return spans.isEmpty() ? null : TermIndex.valueOf(spans.getFirst().entry(bytes));
  }

  /** The members of the group as of the last entry that names them; null without one. */
  @Nullable MembershipFile members() throws IOException {
    ByteBuffer bytes = read();
    for (Span span : spans(bytes).reversed()) {
      LogEntryProto entry = span.entry(bytes);
      if (entry.hasConfigurationEntry()) {
        return new MembershipFile(entry.toByteArray());
      }
    }
    return null;
  }

  /**
   * Truncates last records that a kill or a loss of power left half-written.
   *
   * <p>Ratis fills segments with zeros ahead of the records, so such a record looks like a whole
   * one with a wrong checksum, and Ratis refuses the log. It was never acknowledged. What tells it
   * from damage is that nothing but zeros follows, from before its own end on; or, as a disk may
   * write the pages since the last fsync in any order, that one of its pages is missing. A record
   * that has all of its pages and does not match its checksum may have been acknowledged: a voter
   * that forgot it could lose it for the cluster. So may any record that the {@link SegmentMark}
   * covers, whatever is left of it.
   *
   * @throws IOException if a record is damaged, with what to do about it
   */
  void truncateTornRecord() throws IOException {
    ByteBuffer bytes = read();
    List<Span> whole = spans(bytes);
    int torn = whole.isEmpty() ? HEADER_BYTES : whole.getLast().end;
    if (torn < SegmentMark.of(file).read()) {
      throw damaged(torn);
    }
    int written = written(bytes);
    if (torn >= written) {
      return;
    }
    int end = endOf(bytes, torn);
    boolean unwritten = lacksPage(bytes, torn, end);
    if ((!unwritten && (end - torn > MAX_RECORD_BYTES || (end >= 0 && end <= written)))
        || isWholeButForItsLength(bytes, torn)
        || coversLaterRecord(bytes, torn, Math.min(end, written), first + whole.size())) {
      throw damaged(torn);
    }
    if (unwritten
        || (end >= 0 && end <= bytes.limit())) { // Ratis itself truncates what ends with the file.
      log.warn("{}: truncated at byte {}, where a record was half-written", file, torn);
      truncate(torn);
    }
  }

  /** Makes what can be read of it durable, also after a failed fsync. */
  void sync() throws IOException {
    FileUtil.rewrite(file, SegmentMark.of(file).read(), written(read()));
  }

  private IOException damaged(int offset) {
    return new IOException(
        ("the log file %s is damaged at byte %d: restore it from a backup, or remove this"
                + " server from the cluster and let it join again with an empty data directory")
            .formatted(file, offset));
  }

  /** Whether a record matches its checksum under the length that the fields of its entry give. */
  private static boolean isWholeButForItsLength(ByteBuffer bytes, int start) {
    int last = bytes.limit() - CRC_BYTES;
    for (int body = start + 1; body <= start + Integer.BYTES && body < last; body++) {
      CodedInputStream fields = CodedInputStream.newInstance(bytes.slice(body, last - body));
      try {
        for (int i = 0; i < ENTRY_FIELDS && fields.skipField(fields.readTag()); i++) {
          int length = fields.getTotalBytesRead();
          byte[] varint = new byte[CodedOutputStream.computeUInt32SizeNoTag(length)];
          CodedOutputStream.newInstance(varint).writeUInt32NoTag(length);
          CRC32C crc = new CRC32C();
          crc.update(varint);
          crc.update(bytes.slice(body, length));
          if ((int) crc.getValue() == bytes.getInt(body + length)) {
            int page = start - start % PAGE_BYTES + PAGE_BYTES;
            return !isZero(bytes, start, Math.min(page, last)); // else its first page is missing
          }
        }
      } catch (IOException noEntry) {
        // The length has another number of bytes, or the entry is not whole.
      }
    }
    return false;
  }

  /** Whether a whole record of a later entry begins inside of one, whose length is wrong then. */
  private static boolean coversLaterRecord(ByteBuffer bytes, int start, int end, long index) {
    for (int at = start + 1; at < end; at++) {
      int next = endOf(bytes, at);
      if (next < 0 || next > bytes.limit()) {
        continue;
      }
      CodedInputStream fields = CodedInputStream.newInstance(bytes.slice(at, next - at));
      try {
        if (fields.readUInt32() > 0
            && fields.readRawByte() == LogEntryProto.TERM_FIELD_NUMBER << 3
            && fields.readUInt64() > 0
            && fields.readRawByte() == LogEntryProto.INDEX_FIELD_NUMBER << 3) {
          long later = fields.readUInt64() - index;
          if (later > 0 && later <= at - start && matchesChecksum(bytes, at, next)) {
            return true;
          }
        }
      } catch (IOException noEntry) {
        // No record begins here.
      }
    }
    return false;
  }

  /**
   * Whether a record lacks a page, which has only zeros then. No record begins with a page of them,
   * or has them for its checksum. Between these an entry may have zeros of its own, as every {@link
   * PayloadReference} does. They rarely begin or end with a page.
   */
  private static boolean lacksPage(ByteBuffer bytes, int start, int end) {
    int next = start - start % PAGE_BYTES + PAGE_BYTES;
    if (isZero(bytes, start, Math.min(next, bytes.limit()))) {
      return true;
    }
    if (end > bytes.limit() || end - start > MAX_RECORD_BYTES) {
      return false;
    }
    for (int page = next; page < end; page += PAGE_BYTES) {
      int pageEnd = Math.min(page + PAGE_BYTES, end);
      if (isZero(bytes, page, pageEnd)
          && (pageEnd == end
              || !isZero(bytes, page - NUMBER_BYTES, page)
              || !isZero(bytes, pageEnd, Math.min(pageEnd + NUMBER_BYTES, end)))) {
        return true;
      }
    }
    return false;
  }

  private static boolean isZero(ByteBuffer bytes, int from, int to) {
    return IntStream.range(from, to).allMatch(at -> bytes.get(at) == 0);
  }

  /** Writes a closed segment of entries that do nothing, from an index up to an entry. */
  static void writeEmptyEntries(GroupLog group, long first, TermIndex last) throws IOException {
    LogEntryProto.Builder entry = LogEntryProto.newBuilder().setTerm(last.getTerm());
    entry.setMetadataEntry(MetadataProto.getDefaultInstance());
    FileUtil.replace(
        group.closedSegment(first, last.getIndex()),
        file -> {
          DataOutputStream out = new DataOutputStream(new BufferedOutputStream(file));
          out.writeBytes(HEADER);
          for (long index = first; index <= last.getIndex(); index++) {
            CRC32C crc = new CRC32C();
            ByteArrayOutputStream record = new ByteArrayOutputStream();
            entry.setIndex(index).build().writeDelimitedTo(new CheckedOutputStream(record, crc));
            record.writeTo(out);
            out.writeInt((int) crc.getValue());
          }
          out.flush();
        });
  }

  /** Ends a log before an entry. */
  static void truncate(GroupLog group, Entry entry) throws IOException {
    RatisSegment segment = entry.segment;
    SegmentMark.of(segment.file).clear();
    for (RatisSegment later : list(group).reversed()) {
      if (later.first > segment.first) {
        Files.delete(later.file);
      }
    }
    if (entry.index == segment.first) {
      if (list(group).size() == 1) {
        GroupLogs.markEmptied(group);
      }
      Files.delete(segment.file);
    } else {
      // Renamed first: under the name of a closed segment, a short one would look whole to the next
      // start if this one ends in between.
      RatisSegment open = new RatisSegment(group.openSegment(segment.first), segment.first, null);
      FileUtil.move(segment.file, open.file);
      open.truncate(entry.offset);
    }
    FileUtil.force(group.segments());
  }

  private void truncate(int bytes) throws IOException {
    try (FileChannel channel = FileChannel.open(file, StandardOpenOption.WRITE)) {
      channel.truncate(bytes);
      channel.force(true);
    }
  }

  private ByteBuffer read() throws IOException {
    return ByteBuffer.wrap(Files.readAllBytes(file));
  }

  /** The whole records of a segment. */
  private static List<Span> spans(ByteBuffer bytes) {
    int written = written(bytes);
    List<Span> spans = new ArrayList<>();
    for (int at = HEADER_BYTES; at < written; at = spans.getLast().end) {
      int end = endOf(bytes, at);
      if (end < 0 || end > bytes.limit() || !matchesChecksum(bytes, at, end)) {
        break;
      }
      int body = at;
      while (bytes.get(body) < 0) {
        body++;
      }
      spans.add(new Span(at, body + 1, end));
    }
    return spans;
  }

  /** Bytes before the zeros that fill the file. */
  private static int written(ByteBuffer bytes) {
    int written = bytes.limit();
    while (written > 0 && bytes.get(written - 1) == 0) {
      written--;
    }
    return written;
  }

  /** End of the record at an offset; past any file if its length is impossible, −1 if cut. */
  private static int endOf(ByteBuffer bytes, int at) {
    long length = 0;
    for (int i = 0; i < 5 && at + i < bytes.limit(); i++) {
      byte next = bytes.get(at + i);
      length |= (long) (next & 0x7f) << (7 * i);
      if (next >= 0) {
        return (int) Math.min(at + i + 1 + length + CRC_BYTES, Integer.MAX_VALUE);
      }
    }
    return at + 5 <= bytes.limit() ? Integer.MAX_VALUE : -1;
  }

  private static boolean matchesChecksum(ByteBuffer bytes, int from, int end) {
    CRC32C crc = new CRC32C();
    crc.update(bytes.slice(from, end - CRC_BYTES - from));
    return (int) crc.getValue() == bytes.getInt(end - CRC_BYTES);
  }
}
