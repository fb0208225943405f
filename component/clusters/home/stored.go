package home

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

// copyFormat is the format version of the on-disk copy (storedHome), and the prefix of its field Scope. Increase it when the snapshot gains
// a field that controls access, so that an older release rejects the copy instead of ignoring that field. readStoredHome must then convert
// the earlier formats.
const copyFormat = "format 1"

// versionOfRelease04 matches the start of a Scope that release 0.4 has written. That release put its own version, such as
// "0.4.0+1628.ga82aa044fea0", in place of copyFormat. The match ends before the "[" that begins the list of namespaces.
var versionOfRelease04 = lazyregexp.New(`^0\.4\.[^[]*`)

// storedHome is an on-disk copy of the objects in the home. The daemon uses the copy if it starts while that cluster is down.
type storedHome struct {
	Scope string `json:"scope"` // copyFormat, followed by the namespaces and kinds that were read
	// RulesDigest is a hash of the proxy's configuration, without the upstreams, at the time when the copy was written.
	RulesDigest string             `json:"rules"`
	ReadAt      time.Time          `json:"readAt"`
	Objects     *snapshot.Snapshot `json:"objects"`
	// Secrets and PeerPasswords are stored separately, because a snapshot omits secret data from its JSON. PeerPasswords[i] is the password of
	// the BGP peer Objects.BGPPeers[i].
	Secrets       []storedSecret      `json:"secrets,omitempty"`
	PeerPasswords []map[string][]byte `json:"peerPasswords,omitempty"`
}

// checksummed is the content of the file. The checksum finds damage that leaves the JSON valid, such as a changed annotation name.
type checksummed struct {
	SHA256 string          `json:"sha256"`
	Home   json.RawMessage `json:"home"`
}

func (s storedHome) write(path string) error {
	for _, secret := range s.Objects.Secrets {
		s.Secrets = append(s.Secrets, storeSecret(secret))
	}
	for _, peer := range s.Objects.BGPPeers {
		s.PeerPasswords = append(s.PeerPasswords, peer.Password)
	}
	s.Objects = new(*s.Objects) // a shallow copy, so that the caller's snapshot keeps its Secrets
	s.Objects.Secrets = nil
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	// Write the JSON of checksummed directly, so that the file has exactly the bytes that were hashed.
	opening := `{"sha256":"` + digestOf(text) + `","home":`
	return writePrivate(path, slices.Concat([]byte(opening), text, []byte("}\n")))
}

// The errors never quote the file, because it contains Secrets.
func readStoredHome(path string) (*storedHome, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.New("no copy of its newest state was saved")
	}
	if err != nil {
		return nil, err
	}
	errDamaged := fmt.Errorf("%s is damaged", path)
	var file checksummed
	if err := json.Unmarshal(text, &file); err != nil || digestOf(file.Home) != file.SHA256 {
		return nil, errDamaged
	}
	var s storedHome
	if err := json.Unmarshal(file.Home, &s); err != nil {
		return nil, errDamaged
	}
	if s.Objects == nil || len(s.PeerPasswords) != len(s.Objects.BGPPeers) {
		return nil, errDamaged
	}
	s.Scope = versionOfRelease04.ReplaceAllLiteralString(s.Scope, copyFormat) // a copy from release 0.4 is still usable
	for _, secret := range s.Secrets {
		s.Objects.Secrets = append(s.Objects.Secrets, secret.secret())
	}
	for i, peer := range s.Objects.BGPPeers {
		peer.Password = s.PeerPasswords[i]
	}
	return &s, nil
}

func (s storedHome) validate(currentScope, currentRulesDigest string, isConfigured func(kubeconfig string) bool) error {
	switch {
	case s.Scope != currentScope:
		return errors.New("the stored copy was made by a newer version of headgate, or for other namespaces or kinds of objects")
	case !isConfigured(s.Objects.Kubeconfig):
		return fmt.Errorf("the stored copy comes from the cluster of kubeconfig %s, "+
			"which is no longer in the configuration", s.Objects.Kubeconfig)
	case s.RulesDigest != currentRulesDigest:
		return errors.New("the stored copy does not match the routes that the proxy serves")
	}
	return nil
}

// rulesDigest leaves out the upstreams, which change with every pod.
func rulesDigest(proxyObjects map[string]string) string {
	hash := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(proxyObjects)) {
		if !strings.HasPrefix(name, "upstream/") {
			_, _ = fmt.Fprintln(hash, name, proxyObjects[name]) // writing to a hash cannot fail
		}
	}
	return fmt.Sprintf("%x", hash.Sum(nil))
}

// sameRules reports whether two snapshots are equal apart from their endpoints and nodes, which never decide who gets access. old may be
// nil.
func sameRules(old, next *snapshot.Snapshot) bool {
	if old == nil || old.Kubeconfig != next.Kubeconfig {
		return false
	}
	// Faults lists unreadable inputs, and Classless says which Ingresses without a class are served. Both can change the routes.
	same := slices.Equal(old.Faults, next.Faults) && old.Classless.Equal(next.Classless)
	for _, kind := range snapshot.Kinds() {
		describesNodes := kind.Feature == snapshot.NodeAddresses || kind.Feature == snapshot.PodBlocks
		if kind.Name == "EndpointSlice" || describesNodes {
			continue
		}
		if same {
			kind.EachChange(old, next, func(snapshot.Key, snapshot.Object, snapshot.Object) { same = false })
		}
	}
	return same
}

func withSecretsInUse(s gatewayState, configured []snapshot.Key) *snapshot.Snapshot {
	used := map[string]bool{} // by "namespace/name", which is also the ID of a certificate from a Secret
	for _, key := range slices.Concat(configured, s.result.BackendSecrets, s.result.CertificateSecrets) {
		used[key.String()] = true
	}
	for _, certificate := range s.result.Model.Certificates {
		used[string(certificate.ID)] = true
	}
	// Also keep all TLS Secrets of the served Ingresses. A host name can have several certificates, but the model lists only the best.
	for _, ingress := range s.objects.Ingresses {
		_, isServed := slices.BinarySearchFunc(s.result.ServedObjects["Ingress"], ingress.Key, snapshot.Key.Compare)
		if isServed {
			for _, tls := range ingress.Spec.TLS {
				used[ingress.Namespace+"/"+tls.SecretName] = true
			}
		}
	}
	out := *s.objects
	out.Secrets = slices.DeleteFunc(slices.Clone(out.Secrets), func(secret *snapshot.Secret) bool { return !used[secret.String()] })
	return &out
}
