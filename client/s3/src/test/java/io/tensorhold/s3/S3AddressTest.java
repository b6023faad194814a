package io.tensorhold.s3;

import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.archive.Archive;
import java.io.IOException;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Addresses that are refused before any request is sent. */
class S3AddressTest {
  @Test
  void credentialsInAnAddressAreRefusedAndNotRepeated() {
    for (String address :
        List.of(
            "s3://bucket/folder?X-Amz-Signature=hidden",
            "s3://key:hidden@bucket/folder",
            "s3://EXAMPLEEXAMPLE000001:hidden/hidden@bucket",
            "s3://key:hidden^@bucket",
            "s3://key:hidden/hidden@bucket",
            "s3a://key:hidden@bucket")) {
      assertThatThrownBy(() -> Archive.open(address).close())
          .isInstanceOf(IOException.class)
          .hasMessageNotContaining("hidden")
          .hasNoCause();
    }
  }
}
