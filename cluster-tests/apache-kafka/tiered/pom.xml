<?xml version="1.0" encoding="UTF-8"?>
<!-- A broker that bounds remote reads by the fetch's wait, with the tiered storage plugin of Kafka's tests. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>imprint</groupId>
  <artifactId>apache-kafka-tiered</artifactId>
  <version>0</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_2.13</artifactId>
      <version>3.7.2</version>
    </dependency>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-storage</artifactId>
      <version>3.7.2</version>
      <classifier>test</classifier>
    </dependency>
  </dependencies>
</project>
