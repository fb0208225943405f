package certs

import (
	"fmt"
	"time"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// User is the field of an Ingress or Gateway that names a Secret. Warnings go there, because `kubectl describe secret` shows no Events.
type User struct {
	Object problem.Object
	Field  string
}

func (u User) warning(key snapshot.Key, reason problem.Reason, format string, args ...any) []problem.Problem {
	subject := "the certificate "
	if u.Object.Kind != "Secret" {
		subject += "in Secret " + key.String() + " "
	}
	return []problem.Problem{problem.New(u.Object, u.Field, reason, subject+fmt.Sprintf(format, args...)).AsWarning().AboutSecret(key)}
}

// ServedWarnings says why clients may reject the certificate of a Secret that is served.
func (st *Stage) ServedWarnings(user User, key snapshot.Key) []problem.Problem {
	cert, err := st.Read(key)
	if cert == nil || err != nil { // A missing or broken Secret has its own problem.
		return nil
	}
	warnings := st.validityWarnings(user, key, cert, "it is still served")
	if cert.missingIssuer != "" {
		warnings = append(warnings, user.warning(key, problem.IntermediateMissing,
			"comes without its intermediate CA %s, so many clients reject it; write the full chain into tls.crt, such as fullchain.pem",
			problem.Quote(cert.missingIssuer))...)
	}
	return warnings
}

// ReplacementWarnings explains why another certificate is served instead of the one in a Secret. It returns nothing if the Secret has
// no certificate, or if clients would still accept it.
func (st *Stage) ReplacementWarnings(user User, key snapshot.Key) []problem.Problem {
	cert, _ := st.Read(key) // A broken Secret has its own problem.
	if cert == nil {
		return nil
	}
	const instead = "a better certificate is served in its place"
	if st.RankOf(cert) == Staging {
		return user.warning(key, problem.InvalidCertificate,
			"is from a staging CA, which clients do not trust; %s; order it from the production CA", instead)
	}
	return st.validityWarnings(user, key, cert, instead)
}

func (st *Stage) validityWarnings(user User, key snapshot.Key, cert *Certificate, effect string) []problem.Problem {
	switch from, until := cert.Model.NotBefore.UTC(), cert.Model.NotAfter.UTC(); {
	case st.now.Before(from):
		return user.warning(key, problem.CertificateNotYetValid,
			"is not valid before %s; %s; check the clock of its issuer", from.Format(time.RFC3339), effect)
	case st.now.After(until):
		return user.warning(key, problem.CertificateExpired, "expired at %s; %s; renew it", until.Format(time.RFC3339), effect)
	}
	return nil
}
