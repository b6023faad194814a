<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0"
         xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 http://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>
  <!-- No parent: whoever imports this gets its versions, and must get none of gRPC's or Netty's. -->
  <groupId>io.tensorhold</groupId>
  <artifactId>tensorhold-bom</artifactId>
  <version>0.3.0</version>
  <packaging>pom</packaging>
  <name>Tensorhold BOM</name>
  <description>The versions of Tensorhold's libraries, to be imported.</description>
  <licenses><license><name>Apache-2.0</name><url>https://www.apache.org/licenses/LICENSE-2.0</url></license></licenses>

  <dependencyManagement>
    <dependencies>
      <dependency><groupId>io.tensorhold</groupId><artifactId>tensorhold-client</artifactId><version>${project.version}</version></dependency>
      <dependency><groupId>io.tensorhold</groupId><artifactId>tensorhold-client-shaded</artifactId><version>${project.version}</version></dependency>
      <dependency><groupId>io.tensorhold</groupId><artifactId>tensorhold-formats</artifactId><version>${project.version}</version></dependency>
      <dependency><groupId>io.tensorhold</groupId><artifactId>tensorhold-numerics</artifactId><version>${project.version}</version></dependency>
      <dependency><groupId>io.tensorhold</groupId><artifactId>tensorhold-parquet</artifactId><version>${project.version}</version></dependency>
      <dependency><groupId>io.tensorhold</groupId><artifactId>tensorhold-proto</artifactId><version>${project.version}</version></dependency>
      <dependency><groupId>io.tensorhold</groupId><artifactId>tensorhold-s3</artifactId><version>${project.version}</version></dependency>
    </dependencies>
  </dependencyManagement>

  <build>
    <plugins>
      <plugin><groupId>org.apache.maven.plugins</groupId><artifactId>maven-deploy-plugin</artifactId><version>3.2.0</version></plugin>
    </plugins>
  </build>
</project>
