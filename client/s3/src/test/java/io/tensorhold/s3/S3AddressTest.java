package io.tensorhold.s3;

import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.archive.Archive;
import java.io.IOException;
import java.net.URI;
import java.util.List;
import java.util.Map;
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

  @Test
  void aMistypedProfileDoesNotLeadToAmazon() {
    S3Provider provider =
        new S3Provider(
            Map.of(
                "AWS_PROFILE",
                "no-such-profile",
                "AWS_DEFAULT_REGION",
                "eu-west-1")); // or the SDK would ask for one
    assertThatThrownBy(() -> provider.open(URI.create("s3://bucket")))
        .hasMessageContaining("AWS_PROFILE: value=no-such-profile");
  }
}
