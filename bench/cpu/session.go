package main

import (
	"fmt"

	"headgate/test/kit/session"
)

// benchLogin returns the OpenID Connect settings from which the benchmark creates valid session cookies without a real login.
func benchLogin() session.Login {
	// Any fixed text will do as the client secret, so the benchmark's first API key is reused.
	return session.Login{Policy: "default/" + policyName, Issuer: "http://id.default.svc", ClientID: "edge", ClientSecret: apiKey(0)}
}

func sessionCookie(scheme string, user int) string {
	login := benchLogin()
	longPictureURL := fmt.Sprintf("https://id.example.test/%0300d", 0) // 300 zeros, to make the cookie larger
	claims := map[string]any{
		"iss": login.Issuer, "sub": fmt.Sprintf("5f0c1d8e-7b1a-4c57-9d53-%012d", user),
		"email": "user@example.test", "email_verified": true,
		"groups": []string{"staff", "engineering", "on-call"}, "picture": longPictureURL,
	}
	return login.Cookie(scheme, site{}.hostname(0), claims)
}

// sessionFeature returns the benchmark case that validates the session cookie of an OpenID Connect login. The identity provider's Service
// has no endpoints, because an existing session works without the provider.
func sessionFeature() feature {
	login := benchLogin()
	return feature{
		key: "session", title: "a session of a login",
		policy: `{"authenticate": [{"oidc": {"issuer": "` + login.Issuer + `", "secret": "sso"}}]}`,
		objects: []object{
			opaqueSecret("sso", stringMap{"clientID": login.ClientID, "clientSecret": login.ClientSecret}),
			{"apiVersion": "v1", "kind": "Service", "metadata": objectMeta("id"), "spec": object{"ports": []object{{"port": 80}}}},
		},
		headers: []string{"Cookie: theme=dark; " + sessionCookie("http", 0)}, providerDown: true,
	}
}
