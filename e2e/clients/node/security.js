// The settings for TLS and SASL: ../README.md

const { readFileSync } = require('node:fs')

function security() {
  const dir = process.env.CLIENT_SECURITY
  if (!dir) return {}
  const [mechanism, username, secret, ca] =
    ['mechanism', 'user', 'secret', 'ca.crt'].map(name => readFileSync(`${dir}/${name}`, 'utf8'))
  const settings = mechanism === 'certificate'
    ? { ssl: { ca, key: secret, cert: secret } }
    : { ssl: { ca }, sasl: { mechanism, username, password: secret, oauthBearerProvider: async () => ({ value: secret }) } }
  // One second by default, including the handshake: too short for a busy machine.
  return { ...settings, connectionTimeout: 10_000 }
}

module.exports = { security }
