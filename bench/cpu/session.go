package main

import (
	"fmt"

	"headgate/test/kit/session"
)

func benchLogin() session.Login {
	return session.Login{Policy: "default/" + policyName, Issuer: "http://id.default.svc", ClientID: "edge", ClientSecret: apiKey(0)}
}

// sessionCookie is that of a user who has logged in at the first host, over http or https.
func sessionCookie(scheme string) string {
	login := benchLogin()
	claims := map[string]any{
		"iss": login.Issuer, "sub": "5f0c1d8e-7b1a-4c57-9d53-2f6f0e0c9a11", "email": "user@example.test", "email_verified": true,
		"groups": []string{"staff", "engineering", "on-call"}, "picture": fmt.Sprintf("https://id.example.test/%0300d", 0),
	}
	return login.Cookie(scheme, site{}.host(0), claims)
}

// sessionFeature is a user who has logged in. The provider has no endpoints, because a session does not need it.
func sessionFeature() feature {
	login := benchLogin()
	return feature{
		key: "session", what: "a session of a login", policy: `{"authenticate": [{"oidc": {"issuer": "` + login.Issuer + `", "secret": "sso"}}]}`,
		objects: []object{
			secret("sso", set{"clientID": login.ClientID, "clientSecret": login.ClientSecret}),
			{"apiVersion": "v1", "kind": "Service", "metadata": meta("id"), "spec": object{"ports": []object{{"port": 80}}}},
		},
		headers: []string{"Cookie: theme=dark; " + sessionCookie("http")}, budget: 1.15, providerDown: true,
	}
}
