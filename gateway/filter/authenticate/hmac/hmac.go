// Package hmac implements the EdgePolicy authentication method "hmac", which checks the signatures of webhooks. It does no I/O.
package hmac

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/problem"
	"headgate/internal/textfile"
)

const (
	currentEntry, previousEntry = "secret", "previous"

	minSafeSecretBytes = 16
	maxSecretBytes     = 256

	defaultMaxAge = 5 * time.Minute
)

// Spec is the method as users write it.
type Spec struct {
	Secret string `json:"secret" required:"true" doc:"The Secret that holds the sender's signing secret, under the key named secret. During a rotation, the key named previous may hold the old signing secret."`
	Style  string `json:"style" required:"true" enum:"github,stripe,standard-webhooks" doc:"The signature format that the webhook's sender uses."`
	MaxAge string `json:"maxAge" syntax:"duration" doc:"The maximum difference between a signature's timestamp and the edge host's clock. The default is 5m. Signatures in the github style have no timestamp."`
}

// Conf holds the method's settings as they are pushed to the proxy.
type Conf struct {
	Style string `json:"style" show:"plain"`
	// MaxAge is in seconds.
	MaxAge int64 `json:"maxAge"`
	// Issuer is the "namespace/name" of the Secret. The proxy uses it as the identity of an authenticated sender.
	Issuer string `json:"issuer" show:"plain"`
	// Keys holds the current signing secret, and the previous one if there is one, in base64.
	Keys []filter.Secret `json:"keys"`

	Secret  claim.Ref     `json:"-"`
	Setting claim.Setting `json:"-"`
}

// ReadsKey reports whether the method reads the entry with this name from a Kubernetes Secret.
func ReadsKey(entryName string) bool { return entryName == currentEntry || entryName == previousEntry }

// Read validates the spec, reports its problems to b, and returns the settings without the keys, which Resolve adds later.
func Read(b *filter.Block, spec *Spec) *Conf {
	age := defaultMaxAge
	if spec.MaxAge != "" {
		age = b.Duration(".maxAge", spec.MaxAge, time.Second, 24*time.Hour)
		if spec.Style == "github" {
			b.Refuse(".maxAge", "the style github signs no time, so the age cannot be checked; remove the field")
		}
	}
	return &Conf{Style: spec.Style, MaxAge: int64(age / time.Second), Secret: b.Ref(spec.Secret), Setting: b.Setting(".secret")}
}

func (c Conf) Resolve(env *filter.Env) (*Conf, error) {
	secret, err := env.Secret(c.Secret, c.Setting, "the sender's signing secret in the key "+currentEntry)
	if err != nil {
		return nil, err
	}
	c.Issuer = secret.String()
	c.Keys = nil
	for _, entryName := range []string{currentEntry, previousEntry} {
		value := readKey(secret.Data[entryName])
		if value == "" && entryName == previousEntry {
			continue
		}
		// The key stays in use, because a binary key may look like this too.
		if zeros := strings.Count(value, "\x00"); zeros > len(value)/3 {
			env.Warn(c.Setting, problem.InvalidSecret, fmt.Sprintf("Secret %s: the key %s %s", secret.Key, entryName, textfile.HasZeroBytes))
		}
		hmacKey, err := c.decodeKey(value)
		if err != nil {
			return nil, env.Refuse(c.Setting, problem.InvalidSecret, fmt.Sprintf("Secret %s: the key %s %v", secret.Key, entryName, err))
		}
		if len(hmacKey) < minSafeSecretBytes {
			env.Warn(c.Setting, problem.InvalidSecret,
				fmt.Sprintf("Secret %s: the key %s is short enough to be guessed; write at least %d random characters",
					secret.Key, entryName, minSafeSecretBytes))
		}
		c.Keys = append(c.Keys, filter.Secret(base64.StdEncoding.EncodeToString(hmacKey)))
	}
	return &c, nil
}

// readKey removes what an editor adds to a key that is text. In a binary key every byte counts, even one that looks like a line break.
func readKey(data []byte) string {
	text, _ := textfile.Decode(data) // Zero bytes are control characters, too.
	if bytes.ContainsFunc(text, func(r rune) bool { return unicode.IsControl(r) && !unicode.IsSpace(r) }) {
		return string(data)
	}
	return strings.TrimSpace(string(text))
}

func (c Conf) decodeKey(value string) (key []byte, err error) {
	key = []byte(value)
	if c.Style == "standard-webhooks" {
		encoded := strings.TrimRight(strings.TrimPrefix(value, "whsec_"), "=")
		key, err = base64.RawStdEncoding.DecodeString(encoded)
		if err != nil {
			return nil, errors.New("is not base64; write the secret as the sender shows it, such as whsec_ and base64")
		}
	}
	if len(key) == 0 || len(key) > maxSecretBytes {
		return nil, fmt.Errorf("is missing, empty or too long; write the sender's signing secret there, of at most %d bytes", maxSecretBytes)
	}
	return key, nil
}

func (c Conf) Describe() filter.Settings {
	return filter.Settings{}.
		Add("secret", c.Issuer).
		Add("style", c.Style).
		AddWithDefault("maxAge", filter.Milliseconds(c.MaxAge*1000), filter.Milliseconds(defaultMaxAge.Milliseconds())).
		AddSecret("signing secrets", filter.HashPrefix+filter.Hash(filter.Encode(c.Keys)))
}
