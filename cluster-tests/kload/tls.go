package main

import (
	"crypto/tls"
	"crypto/x509"
	"log"
	"os"
	"path/filepath"

	"github.com/twmb/franz-go/pkg/kgo"
)

// overTLS runs a workload whose clients use TLS. Replication stays in plaintext in both systems.
func overTLS(inner workload) workload {
	return func(c cluster, scale float64) figures {
		c.caFile = filepath.Join(*tlsDir, "ca.crt")
		pem, err := os.ReadFile(c.caFile)
		must(err)
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(pem) {
			log.Fatalf("ca.crt in %s holds no certificate", *tlsDir)
		}
		c.brokers, c.options = c.tlsBrokers, []kgo.Opt{kgo.DialTLSConfig(&tls.Config{RootCAs: roots})}
		return inner(c, scale)
	}
}

// tlsFlags make a node's Kafka listener accept TLS beside plaintext.
func tlsFlags(id string) []string {
	if *tlsDir == "" {
		return nil
	}
	files := filepath.Join(*tlsDir, "node-"+id)
	return []string{"--set", "tls.mode=off", "--set", "tls.kafka=optional", "--set", "tls.ca=" + filepath.Join(*tlsDir, "ca.crt"),
		"--set", "tls.cert=" + files + ".crt", "--set", "tls.key=" + files + ".key"}
}
