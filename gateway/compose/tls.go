package compose

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// readSecret parses a Secret once per version.
func (b *Builder) readSecret(key snapshot.Key) (*certificate, error) {
	src := b.inputs.secrets[key]
	if src == nil {
		return nil, nil
	}
	parsed, last := b.secrets.of(src, parseCertificate), b.memory.certificates[key]
	if parsed.err != nil {
		return last, parsed.err
	}
	if last != nil && reflect.DeepEqual(last.model, parsed.value.model) {
		parsed.value = last // the pointer stays when only metadata changed
	}
	b.memory.certificates[key] = parsed.value
	return parsed.value, nil
}

// listsSecret reports whether a Secret is known to be among those that a source reads unasked.
func (in *inputs) listsSecret(key snapshot.Key) bool {
	secret := in.secrets[key]
	return secret != nil && secret.Type == tlsSecretType
}

// certificateSecrets is Result.CertificateSecrets.
func (b *Builder) certificateSecrets() []snapshot.Key {
	maps.DeleteFunc(b.unlistedSecrets, func(key snapshot.Key, _ struct{}) bool { return b.hostsOfSecret[key] == nil })
	keys := slices.Collect(maps.Keys(b.unlistedSecrets))
	if id := b.options.Settings.DefaultCertificate; id != "" && !b.inputs.listsSecret(keyOfCertificate(id)) {
		keys = append(keys, keyOfCertificate(id))
	}
	return sortedUnique(slices.DeleteFunc(keys, func(key snapshot.Key) bool {
		return b.peerSecretUsers[key] > 0 || key.Namespace == claim.IssuedNamespace
	}), snapshot.Key.Compare)
}

// checkCertificates collects the certificates that hosts use, and reports which are broken or out of time.
func (b *Builder) checkCertificates(now time.Time) {
	b.chooseDefault()
	for key := range b.inputs.dirtySecrets {
		b.certificatesChanged = b.certificatesChanged || b.certificateUsers[key] > 0
	}
	empty(&b.inputs.dirtySecrets)
	stale := b.certificatesChanged || now.Before(b.checkedFrom) || !now.Before(b.checkedUntil)
	if !stale {
		return
	}
	b.checkedFrom, b.checkedUntil = time.Time{}, time.Unix(1<<40, 0)
	b.certificates = b.certificates[:0:0]
	var problems []problem.Problem
	for key := range b.certificateUsers {
		c, p := b.serveCertificate(key, now)
		b.certificates = append(b.certificates, c)
		problems = append(problems, p...)
	}
	slices.SortFunc(b.certificates, func(x, y *model.Certificate) int { return cmp.Compare(x.ID, y.ID) })
	slices.SortFunc(problems, problem.Compare)
	b.notes.set("certificates", "", problems)
	b.certificatesChanged = false
}

// serveCertificate gives what stands in the model for a Secret that exists.
func (b *Builder) serveCertificate(key snapshot.Key, now time.Time) (*model.Certificate, []problem.Problem) {
	cert, err := b.readSecret(key)
	src := b.inputs.secrets[key]
	note := func(field string, reason problem.Reason, message string) []problem.Problem {
		return []problem.Problem{problem.New(problem.ObjectOf("Secret", &src.Meta), field, reason, message).AsWarning()}
	}
	if err != nil {
		p := problem.New(problem.ObjectOf("Secret", &src.Meta), "data", problem.InvalidCertificate, err.Error())
		p = p.UntilThen(problem.LastGood, "the last good certificate is served, or the default one if there is none")
		return b.keep(key), []problem.Problem{p}
	}
	delete(b.kept, key)
	switch from, until := cert.begin, cert.end; {
	case now.Before(from):
		b.checkedUntil = earlier(b.checkedUntil, from)
		return cert.model, note("data[tls.crt]", problem.CertificateNotYetValid, fmt.Sprintf(
			"the certificate is not valid before %s; it is still served; check the clock of its issuer", from.UTC().Format(time.RFC3339)))
	case now.After(until):
		b.checkedFrom = later(b.checkedFrom, until.Add(1))
		return cert.model, note("data[tls.crt]", problem.CertificateExpired, fmt.Sprintf(
			"the certificate expired at %s; it is still served; renew it", until.UTC().Format(time.RFC3339)))
	default:
		b.checkedFrom = later(b.checkedFrom, from)
		b.checkedUntil = earlier(b.checkedUntil, until.Add(1))
		return cert.model, nil
	}
}

// keep gives the stand-in for a broken Secret, the same one each time.
func (b *Builder) keep(key snapshot.Key) *model.Certificate {
	if b.kept[key] == nil {
		b.kept[key] = &model.Certificate{ID: certificateID(key), Keep: true}
	}
	return b.kept[key]
}

// chooseDefault makes sure that the configured default certificate exists.
func (b *Builder) chooseDefault() {
	wanted := b.options.Settings.DefaultCertificate
	b.settings = b.options.Settings
	b.settings.DefaultProfile = b.profile
	if wanted == "" {
		return
	}
	key := keyOfCertificate(wanted)
	if cert, err := b.readSecret(key); cert == nil && err == nil {
		b.settings.DefaultCertificate = ""
		b.notes.set("default certificate", "", []problem.Problem{{
			Object: problem.Object{Kind: "Secret", Namespace: key.Namespace, Name: key.Name},
			Reason: problem.SecretNotFound,
			Message: fmt.Sprintf("there is no Secret %s; a generated certificate is the default; create the Secret with type %s",
				wanted, tlsSecretType),
			Warning: true,
			Missing: problem.Ref{Kind: "Secret", Key: key},
		}})
		if b.hasDefault {
			b.hasDefault = false
			b.useCertificate(key, -1)
		}
		return
	}
	b.notes.set("default certificate", "", nil)
	if !b.hasDefault {
		b.hasDefault = true
		b.useCertificate(key, 1)
	}
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
