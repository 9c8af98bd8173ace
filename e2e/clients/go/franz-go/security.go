package main

import (
	"chronik.example/clients/common"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// newClient adds the options for TLS and SASL.
func newClient(options ...kgo.Opt) (*kgo.Client, error) {
	self := common.Security
	if self.TLS != nil {
		options = append(options, kgo.DialTLSConfig(self.TLS))
	}
	mechanism, found := map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: self.User, Pass: self.Secret}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: self.User, Pass: self.Secret}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: self.User, Pass: self.Secret}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: self.Secret}.AsMechanism(),
	}[self.Mechanism]
	if found {
		options = append(options, kgo.SASL(mechanism))
	}
	return kgo.NewClient(options...)
}
