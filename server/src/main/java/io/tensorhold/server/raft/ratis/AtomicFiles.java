package io.tensorhold.server.raft.ratis;

import java.io.File;
import java.io.FilterOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.lang.classfile.ClassTransform;
import java.lang.classfile.instruction.InvokeInstruction;
import java.lang.constant.ClassDesc;
import java.nio.file.CopyOption;
import java.nio.file.OpenOption;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.ratis.util.FileUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A correction of Ratis' {@code AtomicFileOutputStream}, which writes the files with a group's
 * votes, terms and members.
 *
 * <p>Ratis 3.3.1 writes a temporary file, and renames it over the good one when the stream is
 * closed, even if a write has failed. A disk that is full during an election would leave an empty
 * file of votes, with which the server can't start again. Ratis has no place for another
 * implementation, so the class is changed before Ratis loads it: the stream to the temporary file
 * is one whose {@code close} fails after a failed write. Ratis then deletes that file. It tells
 * nobody of most of these failures, so they are logged here.
 */
public final class AtomicFiles {
  private static final Logger log = LoggerFactory.getLogger(AtomicFiles.class);
  private static final String CLASS_FILE = "AtomicFileOutputStream.class";
  private static final Map<String, String> REPLACED =
      Map.of("newOutputStreamForceAtClose", "open", "move", "move");

  /** Temporary files whose failure is logged, until one of them has replaced its file again. */
  private static final Set<File> failing = ConcurrentHashMap.newKeySet();

  private AtomicFiles() {}

  /** Corrects the class, once in a process. To be called before Ratis opens a log. */
  public static void correct() {
    ClassCorrection.apply(
        FileUtils.class,
        CLASS_FILE,
        ClassTransform.transformingMethodBodies(
            (code, element) -> {
              if (element instanceof InvokeInstruction call
                  && REPLACED.containsKey(call.name().stringValue())) {
                String own = REPLACED.get(call.name().stringValue());
                code.invokestatic(
                    ClassDesc.of(AtomicFiles.class.getName()), own, call.typeSymbol());
              } else {
                code.with(element);
              }
            }),
        "a full disk can damage the files with this server's votes");
  }

  /** Opens a temporary file; called by the corrected class. */
  public static OutputStream open(File file, OpenOption... options) throws IOException {
    try {
      return new Temporary(file, FileUtils.newOutputStreamForceAtClose(file, options));
    } catch (IOException e) {
      throw reported(file, e);
    }
  }

  /** Puts a temporary file in the place of the good one; called by the corrected class. */
  public static void move(File temporary, File good, CopyOption... options) throws IOException {
    try {
      FileUtils.move(temporary, good, options);
      failing.remove(temporary.getAbsoluteFile());
    } catch (IOException e) {
      throw reported(temporary, e);
    }
  }

  private static IOException reported(File temporary, IOException failure) {
    if (failing.add(temporary.getAbsoluteFile())) {
      log.warn("{} can't be written, and the former file stays: {}", temporary, failure.toString());
    }
    return failure;
  }

  /** A stream that can't be closed without an exception after a failed write. */
  private static final class Temporary extends FilterOutputStream {
    private final File file;
    private boolean complete = true;

    Temporary(File file, OutputStream out) {
      super(out);
      this.file = file;
    }

    @Override
    public void write(int b) throws IOException {
      write(new byte[] {(byte) b}, 0, 1);
    }

    @Override
    public void write(byte[] bytes, int from, int length) throws IOException {
      boolean before = complete;
      complete = false; // if this write fails
      try {
        out.write(bytes, from, length);
      } catch (IOException e) {
        throw reported(file, e);
      }
      complete = before;
    }

    @Override
    public void close() throws IOException {
      try {
        super.close();
      } catch (IOException e) {
        throw reported(file, e);
      }
      if (!complete) {
        throw new IOException(file + " is incomplete, and replaces nothing");
      }
    }
  }
}
