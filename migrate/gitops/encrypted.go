package gitops

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"headgate/sync/source/manifests"
)

const sopsValuePrefix = "ENC[AES256_GCM,"

// IsEncrypted reports whether SOPS has encrypted any of the object's values.
func (d Document) IsEncrypted() bool {
	var fields struct{ Sops json.RawMessage }
	return bytes.Contains(d.JSON, []byte(sopsValuePrefix)) && json.Unmarshal(d.JSON, &fields) == nil && fields.Sops != nil
}

// withoutEncryptedData removes encrypted Secrets and ConfigMaps, and marks other encrypted objects as unreliable.
func (f *Files) withoutEncryptedData(all []Document) (kept []Document) {
	for _, d := range all {
		if d.IsEncrypted() {
			if holdsOnlyData(d.Raw) {
				f.encryptedNames[d.Key.Name] = true
				f.encryptedData = append(f.encryptedData, d)
				continue
			}
			d.UnreliableReason = "SOPS has encrypted some of its values; pass the output of 'sops decrypt', or read the cluster"
		}
		kept = append(kept, d)
	}
	return kept
}

// holdsOnlyData recognizes a Secret or ConfigMap even if its kind is encrypted, because SOPS leaves the names of fields readable.
func holdsOnlyData(o manifests.Raw) bool {
	if !strings.HasPrefix(o.Kind, sopsValuePrefix) {
		return o.Kind == "Secret" || o.Kind == "ConfigMap"
	}
	var fields struct{ Data, StringData, Spec json.RawMessage }
	return json.Unmarshal(o.JSON, &fields) == nil && fields.Spec == nil && (fields.Data != nil || fields.StringData != nil)
}

// decryptsOnlyData reports whether a generator is KSOPS, and produces nothing but Secrets and ConfigMaps.
func (s *stager) decryptsOnlyData(staged *stagedFolder, generator string) bool {
	configs, _ := manifests.Split(generator, s.readInlineOrFile(staged, generator))
	for _, raw := range configs {
		var config struct{ Files []string }
		if raw.Kind != "ksops" || json.Unmarshal(raw.JSON, &config) != nil {
			return false
		}
		for _, name := range config.Files {
			content, _ := s.load(resolvePath(staged.sourceDir, name))
			objects, _ := manifests.Split(name, content)
			if len(objects) == 0 || slices.ContainsFunc(objects, func(o manifests.Raw) bool { return !holdsOnlyData(o) }) {
				return false
			}
			for _, o := range objects {
				s.encryptedNames[o.Key.Name] = true
			}
		}
	}
	return true
}
