package compose

import (
	"maps"

	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
)

// keepCertificate notes the last good certificate of a listener's broken Secret. Its entry keeps its pointer while the Secret is broken.
func (g *gatewayBuild) keepCertificate(key snapshot.Key, c *certificate) {
	kept := g.gateways.kept[key]
	if kept == nil {
		kept = &KeptSecret{Key: key, Certificate: pki.CertificatesPEM(c.model.Chain), PrivateKey: pki.KeyPEM(c.model.Key)}
	}
	g.kept[key] = kept
}

func (b *Builder) rememberCertificates(kept []*KeptSecret) {
	for _, k := range kept {
		if c, err := parseCertificate(k.secret()); err == nil {
			b.memory.certificates[k.Key] = c
		}
	}
}

// forgetDeletedCertificates is for Secrets that were deleted before the first snapshot.
func (b *Builder) forgetDeletedCertificates() {
	if len(b.inputs.last.Secrets) == 0 {
		maps.DeleteFunc(b.memory.certificates, func(key snapshot.Key, _ *certificate) bool { return b.inputs.secrets[key] == nil })
	}
}
