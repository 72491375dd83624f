<?xml version="1.0" encoding="UTF-8"?>
<!-- The last Java client of the 3.x line, which many applications still use. It runs ../java/Client.java. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>imprint</groupId>
  <artifactId>kafka-clients-3</artifactId>
  <version>0</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-clients</artifactId>
      <version>3.9.2</version>
    </dependency>
  </dependencies>
</project>
