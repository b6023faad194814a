package io.tensorhold.server.raft.ratis;

import java.io.File;
import java.io.FilterOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.lang.classfile.ClassTransform;
import java.lang.classfile.instruction.InvokeInstruction;
import java.lang.constant.ClassDesc;
import java.nio.file.OpenOption;
import org.apache.ratis.util.FileUtils;

/**
 * A correction of Ratis' {@code AtomicFileOutputStream}, which writes the files with a group's
 * votes, terms and members.
 *
 * <p>Ratis 3.3.0 writes a temporary file, and renames it over the good one when the stream is
 * closed, even if a write has failed. A disk that is full during an election would leave an empty
 * file of votes, with which the server can't start again. Ratis has no place for another
 * implementation, so the class is changed before Ratis loads it: the stream to the temporary file
 * is one whose {@code close} fails after a failed write. Ratis then deletes that file.
 */
public final class AtomicFiles {
  private static final String CLASS_FILE = "AtomicFileOutputStream.class";
  private static final String OPEN = "newOutputStreamForceAtClose";

  private AtomicFiles() {}

  /** Corrects the class, once in a process. To be called before Ratis opens a log. */
  public static void correct() {
    ClassCorrection.apply(
        FileUtils.class,
        CLASS_FILE,
        ClassTransform.transformingMethodBodies(
            (code, element) -> {
              if (element instanceof InvokeInstruction call && call.name().equalsString(OPEN)) {
                code.invokestatic(
                    ClassDesc.of(AtomicFiles.class.getName()), "open", call.typeSymbol());
              } else {
                code.with(element);
              }
            }),
        "a full disk can damage the files with this server's votes");
  }

  /** Opens a temporary file; called by the corrected class. */
  public static OutputStream open(File file, OpenOption... options) throws IOException {
    return new FilterOutputStream(FileUtils.newOutputStreamForceAtClose(file, options)) {
      private boolean complete = true;

      @Override
      public void write(int b) throws IOException {
        write(new byte[] {(byte) b}, 0, 1);
      }

      @Override
      public void write(byte[] bytes, int from, int length) throws IOException {
        boolean before = complete;
        complete = false; // if this write fails
        out.write(bytes, from, length);
        complete = before;
      }

      @Override
      public void close() throws IOException {
        super.close();
        if (!complete) {
          throw new IOException(file + " is incomplete, and replaces nothing");
        }
      }
    };
  }
}
