<?xml version="1.0" encoding="UTF-8"?>
<!-- The OpenID Connect provider that the single sign-on tests start. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>imprint</groupId>
  <artifactId>oidc-provider</artifactId>
  <version>0</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>no.nav.security</groupId>
      <artifactId>mock-oauth2-server</artifactId>
      <version>6.0.2</version>
    </dependency>
  </dependencies>
</project>
