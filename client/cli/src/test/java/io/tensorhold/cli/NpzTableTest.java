package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.Table;
import io.tensorhold.client.checkpoint.Checkpoint;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.zip.Deflater;
import java.util.zip.ZipEntry;
import java.util.zip.ZipOutputStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class NpzTableTest {
  private static final String VALUES = "12345678";

  @TempDir Path folder;

  /** A file of two rows, whose keys have four characters each. */
  private Path saved(String keys) throws IOException {
    Path file = folder.resolve("rows.npz");
    try (ZipOutputStream zip = new ZipOutputStream(Files.newOutputStream(file))) {
      zip.setLevel(Deflater.NO_COMPRESSION);
      add(zip, "keys", "<U4", keys.getBytes(StandardCharsets.UTF_32LE));
      add(zip, "ids", "<i4", new byte[] {7, 0, 0, 0, 9, 0, 0, 0});
      add(zip, "values", "<f4", VALUES.getBytes(StandardCharsets.US_ASCII));
    }
    return file;
  }

  private static void add(ZipOutputStream zip, String name, String dtype, byte[] data)
      throws IOException {
    String header = "{'descr': '%s', 'fortran_order': False, 'shape': (2,)}".formatted(dtype);
    zip.putNextEntry(new ZipEntry(name + ".npy"));
    zip.write(
        ("\223NUMPY\1\0" + (char) header.length() + "\0" + header)
            .getBytes(StandardCharsets.ISO_8859_1));
    zip.write(data);
  }

  @Test
  void aByteOrderMarkIsPartOfAKey() throws IOException {
    try (Checkpoint table = TableFile.open(saved("the\0\ufeffthe"))) {
      assertThat(new TableRows(table).keys(0, 2))
          .containsExactly(Table.key("the"), Table.key("\ufeffthe"));
    }
  }

  @Test
  void anyArrayMayHaveTheKeys() throws IOException {
    try (Checkpoint table = TableFile.open(saved("kingpawn"), new KeyColumn("ids", null))) {
      assertThat(new TableRows(table).keys(0, 2)).containsExactly(7, 9);
    }
  }

  @Test
  void aDamagedArrayIsRefusedBeforeItsFirstRow() throws IOException {
    Path file = saved("kingpawn");
    String bytes = Files.readString(file, StandardCharsets.ISO_8859_1);
    Files.writeString(file, bytes.replace(VALUES, "12345679"), StandardCharsets.ISO_8859_1);
    assertThatThrownBy(() -> TableFile.open(file).close()).hasMessageContaining("CRC-32");
  }
}
