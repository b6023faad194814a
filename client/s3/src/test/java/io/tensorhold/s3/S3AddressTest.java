package io.tensorhold.s3;

import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.archive.Archive;
import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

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
        .hasMessageContaining("AWS_PROFILE: value=\"no-such-profile\"");
  }

  @Test
  void slipsThatHideAProfilesEndpointDoNotLeadToAmazon(@TempDir Path home) throws IOException {
    Path config = Files.writeString(home.resolve("config"), "[default]\nservices = typo\n");
    System.setProperty("aws.configFile", config.toString());
    try {
      for (String profile : List.of("", "default")) {
        S3Provider provider =
            new S3Provider(Map.of("AWS_PROFILE", profile, "AWS_DEFAULT_REGION", "eu-west-1"));
        assertThatThrownBy(() -> provider.open(URI.create("s3://bucket")))
            .hasMessageContaining(profile.isEmpty() ? "AWS_PROFILE: value=\"\"" : "value=typo");
      }
    } finally {
      System.clearProperty("aws.configFile");
    }
  }
}
