package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.StringJoiner;
import java.util.TreeMap;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;

/** Files for tests of uploads. */
final class UploadedFiles {
  private UploadedFiles() {}

  /** A tensor of random bits, so that floats have NaNs among them. */
  record Tensor(String name, String dtype, int elements, long seed) {
    byte[] bytes() {
      return random(elements * Integer.parseInt(dtype.replaceAll("\\D", "")) / 8, seed);
    }
  }

  static byte[] random(int length, long seed) {
    byte[] bytes = new byte[length];
    new Random(seed).nextBytes(bytes);
    return bytes;
  }

  static byte[] text(String text) {
    return text.getBytes(StandardCharsets.UTF_8);
  }

  static byte[] safetensors(Tensor... tensors) {
    return safetensors(List.of(tensors));
  }

  /** In the order given, with spaces and without padding: not as an export would write it. */
  static byte[] safetensors(List<Tensor> tensors) {
    return safetensors("{\"format\": \"pt\"}", tensors);
  }

  /** The same with metadata, a JSON object. */
  static byte[] safetensors(String metadata, List<Tensor> tensors) {
    StringJoiner json = new StringJoiner(", ", "{", "}");
    json.add("\"__metadata__\": " + metadata);
    int end = 0;
    for (Tensor tensor : tensors) {
      int begin = end;
      end += tensor.bytes().length;
      json.add(
          "\"%s\": {\"dtype\": \"%s\", \"shape\": [%d], \"data_offsets\": [%d, %d]}"
              .formatted(tensor.name(), tensor.dtype(), tensor.elements(), begin, end));
    }
    byte[] header = text(json.toString());
    ByteBuffer file = ByteBuffer.allocate(8 + header.length + end).order(ByteOrder.LITTLE_ENDIAN);
    file.putLong(header.length).put(header);
    tensors.forEach(tensor -> file.put(tensor.bytes()));
    return file.array();
  }

  /** An index that names one tensor of each part. */
  static byte[] index(List<String> parts, UnaryOperator<String> tensorOf) {
    StringJoiner map =
        new StringJoiner(", ", "{\"metadata\": {\"a\": \"b\"}, \"weight_map\": {", "}}");
    parts.forEach(part -> map.add("\"%s\": \"%s\"".formatted(tensorOf.apply(part), part)));
    return text(map.toString());
  }

  /** All files in a folder, by their paths. */
  static Map<String, byte[]> in(Path folder) throws IOException {
    Map<String, byte[]> files = new TreeMap<>();
    try (Stream<Path> all = Files.walk(folder)) {
      for (Path file : all.filter(Files::isRegularFile).toList()) {
        files.put(folder.relativize(file).toString(), Files.readAllBytes(file));
      }
    }
    return files;
  }

  static void assertSame(String what, Map<String, byte[]> found, Map<String, byte[]> expected) {
    assertThat(hashes(found)).as(what).isEqualTo(hashes(expected));
  }

  private static Map<String, String> hashes(Map<String, byte[]> files) {
    Map<String, String> hashes = new TreeMap<>();
    files.forEach((path, content) -> hashes.put(path, HubClient.hash("SHA-1", content)));
    return hashes;
  }
}
