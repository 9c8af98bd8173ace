package main

import (
	"chronik.example/clients/common"
	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl"
	"github.com/segmentio/kafka-go/sasl/plain"
	"github.com/segmentio/kafka-go/sasl/scram"
)

// mechanism is nil without SASL.
func mechanism() sasl.Mechanism {
	switch self := common.Security; self.Mechanism {
	case "PLAIN":
		return plain.Mechanism{Username: self.User, Password: self.Secret}
	case "SCRAM-SHA-256":
		return common.Must(scram.Mechanism(scram.SHA256, self.User, self.Secret))
	case "SCRAM-SHA-512":
		return common.Must(scram.Mechanism(scram.SHA512, self.User, self.Secret))
	}
	return nil
}

// newDialer is for readers and groups, which do not use a Transport.
func newDialer() *kafka.Dialer {
	dialer := *kafka.DefaultDialer
	dialer.TLS, dialer.SASLMechanism = common.Security.TLS, mechanism()
	return &dialer
}
