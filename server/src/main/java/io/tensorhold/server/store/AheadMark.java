package io.tensorhold.server.store;

import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The last log entry that rows of a database may contain, beyond its state. Such rows skip all
 * entries up to their index, so the log must never have others there.
 *
 * <p>It is a file in the database's directory, and so is replaced with the database. On disk: do
 * not change. Term and index in decimal, a space between them, and a line feed.
 */
public final class AheadMark {
  private static final Logger log = LoggerFactory.getLogger(AheadMark.class);
  private static final Pattern LINE = Pattern.compile("(\\d{1,18}) (\\d{1,18})\n");

  /** An entry of the log. */
  public record Entry(long term, long index) {}

  private final Path file;
  private volatile @Nullable Entry entry;

  /** Reads that of the database in a directory. */
  AheadMark(Path directory) throws IOException {
    file = directory.resolve("AHEAD");
    try {
      Matcher line = LINE.matcher(Files.readString(file, StandardCharsets.ISO_8859_1));
      if (line.matches()) {
        entry = new Entry(Long.parseLong(line.group(1)), Long.parseLong(line.group(2)));
      } else {
        log.warn(
            "{} is damaged, and is ignored: it matters only if the log has lost entries", file);
      }
    } catch (NoSuchFileException none) {
      // No flush has had rows that changed meanwhile, or an earlier release has written them.
    }
  }

  /** The entry; null if there is none. Later flushes may have passed it. */
  public @Nullable Entry entry() {
    return entry;
  }

  /** Its index; −1 if there is none. */
  public long index() {
    Entry now = entry;
    return now == null ? -1 : now.index;
  }

  /**
   * Moves it to an entry, unless it is further already, as during a replay.
   *
   * @throws StoreException if the disk fails
   */
  public synchronized void raise(Entry to) {
    Entry now = entry;
    if (now == null || now.index < to.index) {
      byte[] line = (to.term + " " + to.index + "\n").getBytes(StandardCharsets.ISO_8859_1);
      try {
        FileUtil.replace(file, out -> out.write(line));
      } catch (IOException e) {
        throw new StoreException("can't write " + file + ": " + e.getMessage(), e, false, false);
      }
      entry = to;
    }
  }
}
