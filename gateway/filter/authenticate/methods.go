package authenticate

import (
	"headgate/gateway/filter"
	"headgate/gateway/filter/authenticate/apikey"
	"headgate/gateway/filter/authenticate/basic"
	"headgate/gateway/filter/authenticate/external"
	"headgate/gateway/filter/authenticate/hmac"
	"headgate/gateway/filter/authenticate/jwt"
	"headgate/gateway/filter/authenticate/oidc"
)

// Spec is one element of the list spec.authenticate in an EdgePolicy, as users write it, such as {jwt: {...}}.
// Exactly one field must be set.
type Spec struct {
	JWT *jwt.Spec `json:"jwt" doc:"Authenticates requests by a signed JSON Web Token (JWT). The token's claims become the claims of the request, and the token is passed on to the pod."`

	APIKey *apikey.Spec `json:"apiKey" doc:"Authenticates requests by an API key in a header, checked against a Secret. The sub claim is set to the name of the key's consumer."`

	Basic *basic.Spec `json:"basic" doc:"Authenticates users with HTTP basic authentication, checked against a Secret. The sub claim is set to the username."`

	External *external.Spec `json:"external" doc:"Asks a server about each request, as the annotation auth-url does."`

	HMAC *hmac.Spec `json:"hmac" doc:"Admits webhooks whose body is signed with a shared secret."`

	OIDC *oidc.Spec `json:"oidc" doc:"Sends browsers to an OpenID Connect provider to log in. The claims come from the ID token and the userinfo endpoint."`
}

func (Spec) Doc() string {
	return "The accepted authentication methods. They are tried in order, and a request needs to pass only one. Requests that pass none " +
		"get 401."
}

// Method is the form of a Spec that is pushed to the proxy. Each JSON name is also a folder in lua/headgate/filter/authenticate.
type Method struct {
	JWT *jwt.Conf `json:"jwt,omitzero"`

	APIKey *apikey.Conf `json:"apikey,omitzero"`

	Basic *basic.Conf `json:"basic,omitzero"`

	External *external.Conf `json:"external,omitzero"`

	HMAC *hmac.Conf `json:"hmac,omitzero"`

	OIDC *oidc.Conf `json:"oidc,omitzero"`
}

func methodAdapters(s *Spec, m *Method) []methodAdapter {
	return []methodAdapter{
		newMethodAdapter("jwt", s.JWT, &m.JWT, jwt.Read),
		newMethodAdapter("apiKey", s.APIKey, &m.APIKey, apikey.Read),
		newMethodAdapter("basic", s.Basic, &m.Basic, basic.Read),
		newMethodAdapter("external", s.External, &m.External, external.Read),
		newMethodAdapter("hmac", s.HMAC, &m.HMAC, hmac.Read),
		newMethodAdapter("oidc", s.OIDC, &m.OIDC, oidc.Read),
	}
}

// methodAdapter lets callers handle all authentication methods uniformly, although their types differ. Its functions do nothing
// if the element uses another method.
type methodAdapter struct {
	name string
	// read validates the Spec, records mistakes in the Block, and fills in the Method. It reports whether the element uses this method.
	read     func(*filter.Block) bool
	resolve  func(*filter.Env) error
	describe func() filter.Settings
}

type methodConf[C any] interface {
	*C
	filter.Describer
	Resolve(*filter.Env) (*C, error)
}

// P and *C are the same type, but generic code must convert a *C to P in order to call its methods.
func newMethodAdapter[S, C any, P methodConf[C]](name string, spec *S, confField **C, read func(*filter.Block, *S) P) methodAdapter {
	return methodAdapter{
		name: name,
		read: func(b *filter.Block) bool {
			if spec != nil {
				*confField = read(b, spec)
			}
			return spec != nil
		},
		resolve: func(env *filter.Env) (err error) {
			if *confField != nil {
				*confField, err = P(*confField).Resolve(env)
			}
			return err
		},
		describe: func() filter.Settings {
			if *confField == nil {
				return nil
			}
			return P(*confField).Describe()
		},
	}
}
