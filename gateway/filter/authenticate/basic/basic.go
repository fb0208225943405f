// Package basic implements the EdgePolicy authentication method "basic".
package basic

import (
	"headgate/gateway/filter"
	"headgate/gateway/filter/basicauth"
	"headgate/gateway/filter/basicauth/htpasswd"
)

// Spec is the method as users write it.
type Spec struct {
	Secret string `json:"secret" required:"true" doc:"The Secret that holds the users. It contains either an htpasswd file, in the key auth or in a single key with another name, or one key per username with the password hash as its value."`
	Realm  string `json:"realm" default:"Restricted" doc:"The realm in WWW-Authenticate."`

	ForwardPassword bool `json:"forwardPassword" doc:"Passes the Authorization header on after authentication, for a pod that asks for the same password. By default, the header is removed."`
}

// Conf holds the method's settings as they are pushed to the proxy.
type Conf struct {
	basicauth.Password
	// Issuer is the Secret as "namespace/name". It becomes the claim "iss" in the identity of an authenticated user.
	Issuer          string `json:"issuer" show:"plain"`
	ForwardPassword bool   `json:"forwardPassword,omitzero"`
}

// Read validates the spec, reports its problems to b, and returns the settings. They have no users until Resolve is called.
func Read(b *filter.Block, spec *Spec) *Conf {
	realm, err := basicauth.ParseRealm(spec.Realm)
	if err != nil {
		b.Refuse(".realm", "%v", err)
	}
	return &Conf{
		Password:        basicauth.Password{Realm: realm, Secret: b.Ref(spec.Secret), Setting: b.Setting(".secret")},
		ForwardPassword: spec.ForwardPassword,
	}
}

func (c Conf) Resolve(env *filter.Env) (*Conf, error) {
	secret, err := env.Secret(c.Secret, c.Setting, "the users")
	if err != nil {
		return nil, err
	}
	format := htpasswd.Detect(secret.Data)
	c.OneUserPerEntry = format.Map
	c.Key = format.Key
	password, err := c.Password.Resolve(env)
	if err != nil {
		return nil, err
	}
	return &Conf{Password: *password, Issuer: secret.String(), ForwardPassword: c.ForwardPassword}, nil
}

func (c Conf) Describe() filter.Settings {
	// This text is never shown. It only has to change whenever the users do, and it does, because the name c.Users contains a hash of the
	// list.
	usersFingerprint := filter.HashPrefix + filter.OnOff(c.Digest) + c.Namespace + c.Users
	return filter.Settings{}.
		Add("secret", c.Issuer).
		AddWithDefault("realm", c.Realm, "Restricted").
		AddWithDefault("forwardPassword", filter.OnOff(c.ForwardPassword), "off").
		AddSecret("users", usersFingerprint)
}
