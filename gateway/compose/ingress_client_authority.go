package compose

import (
	"fmt"

	"headgate/gateway/pki"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// authority is what one version of a Secret holds to verify clients. There is no last good version: it could admit a client
// that has been revoked since.
type authority struct {
	src     *snapshot.Secret
	ca, crl string // PEM, written again
	hash    string // of both
}

func parseAuthority(s *snapshot.Secret) (*authority, error) {
	ca, err := pki.Authorities(s.Data["ca.crt"])
	if err != nil {
		return nil, err
	}
	crl, err := pki.RevocationLists(s.Data["ca.crl"])
	return &authority{src: s, ca: string(ca), crl: crl, hash: hashOfTexts(string(ca), crl)}, err
}

// authorityOf reads the Secret that a version names for client certificates, or reports why it cannot and returns nil.
func (h *ingressBuild) authorityOf(v *version) *authority {
	key := v.Listener.ClientCertificates.Secret.In(v.Meta.Namespace)
	if key.Name == "" {
		return nil // reported by the source
	}
	if key.Namespace != v.Meta.Namespace {
		h.refuseCertificates(v, problem.InvalidAnnotation,
			fmt.Sprintf("Secret %s is in another namespace; copy it into namespace %s and write its name here", key, v.Meta.Namespace))
		return nil
	}
	h.seenSecrets, h.peerSecretKeys = append(h.seenSecrets, key), append(h.peerSecretKeys, key)
	src := h.inputs.secrets[key]
	if src == nil {
		message := fmt.Sprintf("there is no Secret %s; create it with the key ca.crt", problem.SecretName(key))
		h.problems = append(h.problems, clientCAProblem(v, problem.SecretNotFound, message).WaitsFor("Secret", key))
		return nil
	}
	if src.Draft != nil {
		h.refuseCertificates(v, problem.ClosedForProtection, fmt.Sprintf("Secret %s cannot be used: %s", key, snapshot.HasDraft))
		return nil
	}
	a := h.servers.authorities.of(src, parseAuthority)
	if a.err != nil {
		h.refuseCertificates(v, problem.InvalidCertificate, fmt.Sprintf("Secret %s cannot be used: %v", key, a.err))
		return nil
	}
	return a.value
}

func (h *ingressBuild) refuseCertificates(v *version, reason problem.Reason, message string) {
	h.problems = append(h.problems, clientCAProblem(v, reason, message))
}

func clientCAProblem(v *version, reason problem.Reason, message string) problem.Problem {
	return v.Problem(v.Object.Setting("auth-tls-secret").Field, reason, message).Until(problem.PathsClosed)
}
