package common

import (
	"crypto/tls"
	"crypto/x509"
	"log"
	"os"
	"path/filepath"
)

// Identity has the settings for TLS and SASL: ../../README.md
type Identity struct {
	TLS                     *tls.Config
	Mechanism, User, Secret string
}

// Security is the program's identity; empty without security.
var Security = readIdentity(os.Getenv("CLIENT_SECURITY"))

// Must ends the program if its settings cannot be used.
func Must[T any](value T, err error) T {
	if err != nil {
		log.Fatal("CLIENT_SECURITY: ", err)
	}
	return value
}

func readIdentity(dir string) Identity {
	if dir == "" {
		return Identity{}
	}
	read := func(name string) []byte { return Must(os.ReadFile(filepath.Join(dir, name))) }
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(read("ca.crt"))
	mechanism, secret := string(read("mechanism")), read("secret")
	if mechanism == "certificate" {
		config.Certificates = []tls.Certificate{Must(tls.X509KeyPair(secret, secret))}
	}
	return Identity{config, mechanism, string(read("user")), string(secret)}
}
