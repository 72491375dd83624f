<?xml version="1.0" encoding="UTF-8"?>
<!-- The last broker of the 3.x line, as a mirror's source. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>imprint</groupId>
  <artifactId>apache-kafka-3</artifactId>
  <version>0</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_2.13</artifactId>
      <version>3.9.2</version>
    </dependency>
  </dependencies>
</project>
