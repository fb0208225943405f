package provider

import (
	"bytes"
	"fmt"
	"maps"
	"path"
	"slices"
	"unicode/utf8"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/jwk"
	"headgate/gateway/problem"
)

const secretContent = "keys whose names end in .pem (public keys), .json (a JWK Set) or .hmac (a shared secret)"

// The file extension of each entry, as in "signing.pem", determines its type, so that a public key is never mistaken for an HMAC secret.
func (s Source) keysFromSecret(env *filter.Env) ([]jwk.Key, error) {
	secret, err := env.Secret(claim.Ref{Namespace: s.namespace, Name: s.spec.Secret}, s.keysField, secretContent)
	if err != nil {
		return nil, err
	}
	var keys []jwk.Key
	for _, name := range slices.Sorted(maps.Keys(secret.Data)) {
		found, err := parseKeys(name, secret.Data[name])
		if err != nil {
			return nil, env.Refuse(s.keysField, problem.InvalidSecret,
				fmt.Sprintf("%s of Secret %s cannot be used: %v", problem.Quote(name), secret.Key, err))
		}
		if path.Ext(name) == ".hmac" && isTextWithLineEnd(secret.Data[name]) {
			env.Warn(s.keysField, problem.DoubtfulInput, fmt.Sprintf("%s of Secret %s ends in a line break, which counts as part of the key; "+
				"unless the issuer signs with it too, write the entry without it, as with printf %%s", problem.Quote(name), secret.Key))
		}
		keys = append(keys, found...)
	}
	if len(keys) == 0 || len(keys) > jwk.MaxKeys {
		return nil, env.Refuse(s.keysField, problem.InvalidSecret,
			fmt.Sprintf("Secret %s has %d keys for tokens; write 1 to %d, under %s", secret.Key, len(keys), jwk.MaxKeys, secretContent))
	}
	return keys, nil
}

// Random bytes may end in a line feed by chance, but are almost never valid UTF-8.
func isTextWithLineEnd(value []byte) bool {
	return utf8.Valid(value) && len(bytes.TrimRight(value, "\r\n")) < len(value)
}

// ReadsKey reports whether an entry of a Secret may hold keys.
func ReadsKey(name string) bool {
	return slices.Contains([]string{".pem", ".json", ".hmac"}, path.Ext(name))
}

func parseKeys(name string, value []byte) ([]jwk.Key, error) {
	switch path.Ext(name) {
	case ".pem":
		return jwk.FromPEM(value)
	case ".json":
		return jwk.FromSet(value)
	case ".hmac":
		key, err := jwk.FromSecret(value)
		return []jwk.Key{key}, err
	}
	return nil, nil
}
