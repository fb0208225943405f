package certs

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Stage is the step of a configuration build that decides which TLS certificates the proxy gets. It keeps its state between builds.
// Other steps call CountUsers when a host starts or stops using a Secret, and Collect then lists the used certificates for the model,
// which is the result of the build. If a Secret becomes invalid, for example through a wrong key, its last good certificate stays in use.
//
// st.Inputs holds the current Secrets, and DirtySecrets names those that have changed since the previous build.
// st.AllProblems.Set(step, name, problems) replaces the problems that were last reported under that step and name.

// Read returns the certificate in a Secret, and parses each version only once. If the Secret is invalid, it returns the last good
// certificate (or nil) together with the error. If the Secret does not exist, it returns nil, nil.
func (st *Stage) Read(key snapshot.Key) (*Certificate, error) {
	secret := st.Inputs.Secrets[key]
	if secret == nil {
		return nil, nil
	}
	parsed := st.parsedSecrets.GetOrParse(secret, Parse)
	lastGood := st.lastGoodCertificates[key]
	if parsed.Err != nil {
		return lastGood, parsed.Err
	}
	if lastGood == parsed.Value {
		return lastGood, nil
	}
	if lastGood != nil && reflect.DeepEqual(lastGood, parsed.Value) {
		parsed.Value = lastGood // Only the Secret's metadata has changed. Reuse the old pointer, so that the certificate counts as unchanged.
	}
	st.narrowSteadyPeriod(parsed.Value) // Records when this certificate next becomes valid or expires.
	st.lastGoodCertificates[key] = parsed.Value
	return parsed.Value, nil
}

// Collect lists the certificates in use, and reports those that are invalid, expired or not valid yet.
func (st *Stage) Collect() {
	st.resolveDefaultCertificates()
	// The list must be rebuilt if a changed Secret is in use.
	for key := range st.Inputs.DirtySecrets {
		st.certificatesChanged = st.certificatesChanged || st.certificateUsers[key] > 0
	}
	collection.Reset(&st.Inputs.DirtySecrets)
	if !st.certificatesChanged {
		return
	}
	st.certificates = st.certificates[:0:0] // Capacity 0 forces a new array, because the previous model still uses the old one.
	var problems []problem.Problem
	for key := range st.certificateUsers {
		c, p := st.certificateForModel(key)
		st.certificates = append(st.certificates, c)
		problems = append(problems, p...)
	}
	slices.SortFunc(st.certificates, func(x, y *model.Certificate) int { return cmp.Compare(x.ID, y.ID) })
	slices.SortFunc(problems, problem.Compare)
	st.AllProblems.Set("certificates", "", problems)
	st.certificatesChanged = false
}

// certificateForModel returns the model's entry for an existing Secret, and the Secret's problems.
func (st *Stage) certificateForModel(key snapshot.Key) (*model.Certificate, []problem.Problem) {
	cert, err := st.Read(key)
	secret := st.Inputs.Secrets[key]
	if err != nil {
		p := problem.New(problem.ObjectOf("Secret", &secret.Meta), "data", problem.InvalidCertificate, err.Error())
		p = p.UntilThen(problem.LastGood, "the last good certificate is served, or the default one if there is none")
		return st.placeholder(key), []problem.Problem{p}
	}
	delete(st.placeholders, key)
	return cert.Model, st.validityWarnings(key, cert, "it is still served")
}

// placeholder returns the entry for an invalid Secret, which tells the proxy to keep the certificate that it has. The entry is cached,
// so that its pointer does not change.
func (st *Stage) placeholder(key snapshot.Key) *model.Certificate {
	if st.placeholders[key] == nil {
		st.placeholders[key] = &model.Certificate{ID: ID(key), Keep: true}
	}
	return st.placeholders[key]
}

// resolveDefaultCertificates computes the model's settings, and leaves out each default certificate whose Secret is missing.
func (st *Stage) resolveDefaultCertificates() {
	st.settings = st.Options.Settings
	st.settings.DefaultProfile = st.DefaultProfile
	st.settings.DefaultCertificate = st.existingDefault("") // "" selects the global default.
	st.settings.Classes = slices.Clone(st.settings.Classes)
	for i, class := range st.settings.Classes {
		st.settings.Classes[i].DefaultCertificate = st.existingDefault(class.Name)
	}
}

// existingDefault returns the default certificate of an ingress class, and counts it as in use. If its Secret is missing, it records a
// warning and returns "".
func (st *Stage) existingDefault(class model.ClassName) model.CertificateID {
	wanted := st.Options.Settings.DefaultCertificateOf(class)
	if wanted == "" {
		return ""
	}
	key := KeyOf(wanted)
	if cert, err := st.Read(key); cert == nil && err == nil { // The Secret does not exist.
		st.AllProblems.Set("default certificate", string(class), []problem.Problem{{
			Object: problem.Object{Kind: "Secret", Namespace: key.Namespace, Name: key.Name},
			Reason: problem.SecretNotFound,
			Message: fmt.Sprintf("there is no Secret %s; a generated certificate is the default; create the Secret with type %s",
				wanted, core.TLSSecretType),
			Warning: true,
			Missing: problem.Ref{Kind: "Secret", Key: key},
		}})
		// countedAsDefaultUser records whether this class is counted as a user of the Secret, so that it is counted only once.
		if st.countedAsDefaultUser[class] {
			delete(st.countedAsDefaultUser, class)
			st.CountUsers(key, -1)
		}
		return ""
	}
	st.AllProblems.Set("default certificate", string(class), nil)
	if !st.countedAsDefaultUser[class] {
		collection.Store(&st.countedAsDefaultUser, class, true)
		st.CountUsers(key, 1)
	}
	return wanted
}

// LastGoodCertificate returns the newest valid certificate that Read has seen in a Secret, or nil.
func (st *Stage) LastGoodCertificate(key snapshot.Key) *Certificate {
	return st.lastGoodCertificates[key]
}

// ForgetSecret drops the certificate of a deleted Secret.
func (st *Stage) ForgetSecret(key snapshot.Key) {
	delete(st.parsedSecrets, key)
	delete(st.lastGoodCertificates, key)
}

// restoreCertificates parses the last good certificates that were stored before a restart, and skips the invalid ones.
func (st *Stage) restoreCertificates(kept []*LastGoodSecret) {
	for _, k := range kept {
		if c, err := Parse(k.toSecret()); err == nil {
			st.lastGoodCertificates[k.Key] = c
		}
	}
}

// ForgetDeletedCertificates drops the restored certificates whose Secrets were deleted while the daemon was not running.
func (st *Stage) ForgetDeletedCertificates() {
	// This is needed only in the first build, whose previous snapshot is empty. Later deletions are handled by ForgetSecret.
	if len(st.Inputs.LastSnapshot.Secrets) == 0 {
		maps.DeleteFunc(st.lastGoodCertificates, func(key snapshot.Key, _ *Certificate) bool { return st.Inputs.Secrets[key] == nil })
	}
}

// CountUsers adds delta to the reference count of a Secret. Only referenced certificates are included in the model.
func (st *Stage) CountUsers(key snapshot.Key, delta int) {
	before := st.certificateUsers[key]
	after := before + delta
	if after == 0 {
		delete(st.certificateUsers, key)
		delete(st.placeholders, key)
	} else {
		st.certificateUsers[key] = after
	}
	if (before == 0) != (after == 0) { // The Secret has gained its first user or lost its last one.
		st.certificatesChanged = true
	}
}
