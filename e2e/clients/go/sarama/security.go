package main

import (
	"chronik.example/clients/common"
	"github.com/IBM/sarama"
	"github.com/xdg-go/scram"
)

// secure adds the settings for TLS and SASL.
func secure(config *sarama.Config) {
	self, sasl := common.Security, &config.Net.SASL
	config.Net.TLS.Enable, config.Net.TLS.Config = self.TLS != nil, self.TLS
	if self.TLS == nil || self.Mechanism == "certificate" {
		return
	}
	sasl.Enable, sasl.Mechanism = true, sarama.SASLMechanism(self.Mechanism)
	sasl.User, sasl.Password, sasl.TokenProvider = self.User, self.Secret, token(self.Secret)
	sasl.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &exchange{} }
}

type token string

func (t token) Token() (*sarama.AccessToken, error) {
	return &sarama.AccessToken{Token: string(t)}, nil
}

// exchange is the computation of SCRAM, which sarama leaves to its user.
type exchange struct{ *scram.ClientConversation }

func (e *exchange) Begin(user, password, actAs string) error {
	hash := scram.SHA256
	if common.Security.Mechanism == sarama.SASLTypeSCRAMSHA512 {
		hash = scram.SHA512
	}
	client, err := hash.NewClient(user, password, actAs)
	if err == nil {
		e.ClientConversation = client.NewConversation()
	}
	return err
}
