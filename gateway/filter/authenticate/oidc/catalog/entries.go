package catalog

import "time"

// All returns the providers in the order in which Recognize tries them. To add one, write its entry here, add its name to the enum of
// oidc.Spec.Provider, and add its discovery document to the cases of oidc/catalog_test.go. Tests fail until all three agree.
func All() []Entry {
	return []Entry{
		keycloak(), authentik(), pocketID(), authelia(), dex(), zitadel(), entra(), google(), okta(), oktaCustom(), auth0(), cognito(),
	}
}

func keycloak() Entry {
	return Entry{
		Name: "keycloak", Title: "Keycloak",
		TokenURLPattern: "*/protocol/openid-connect/token", JWKSURLPattern: "*",
		Refresh:           RefreshWithoutAsking,
		AccessTokenClaims: []string{"realm_access", "resource_access"},
		Recipe: Recipe{
			ExampleIssuer: "https://id.example.com/realms/REALM", ExampleAllowRule: "realm_access.roles: [staff]",
			Setup: []string{
				"Create an OpenID Connect client with **Client authentication** and **Standard flow** turned on.",
				"Roles need no further setup. A role of the client is in the claim `resource_access.CLIENT-ID.roles`. " +
					"For groups, add a **Group Membership** mapper to the client.",
			},
			Notes: []string{
				"headgate does not request `offline_access`. Since Keycloak 26.1, that scope ends the user's single sign-on session, " +
					"and an offline token would outlive a logout at Keycloak.",
				"A session ends when Keycloak's own session does. To keep idle users signed in for longer, raise the realm's " +
					"**SSO Session Idle**.",
			},
		},
	}
}

func authentik() Entry {
	return Entry{
		Name: "authentik", Title: "Authentik",
		TokenURLPattern: "*/application/o/token/", JWKSURLPattern: "*",
		Recipe: Recipe{
			ExampleIssuer: "https://id.example.com/application/o/SLUG/", ExampleAllowRule: "groups: [staff]",
			Setup: []string{
				"Create an application with a confidential OAuth2/OpenID provider.",
				"Select a **Signing Key**. Without one, Authentik signs tokens with the client secret, which headgate does not accept.",
				"Add the scope mapping `offline_access` to the provider, so that it issues refresh tokens.",
			},
			Notes: []string{
				"The issuer ends with a slash. Groups come with the scope `profile`.",
				"Recent versions send `email_verified: false` for every user. " +
					"Set [`trustEmail`](../applications/authentication.md#unverified-email-addresses) " +
					"only if users cannot edit their own address.",
			},
		},
	}
}

func pocketID() Entry {
	return Entry{
		Name: "pocket-id", Title: "Pocket ID",
		TokenURLPattern: "*/api/oidc/token", JWKSURLPattern: "*/.well-known/jwks.json",
		OptionalScopes: []string{"groups"},
		Refresh:        RefreshWithoutAsking,
		Recipe: Recipe{
			ExampleIssuer: "https://id.example.com", ExampleAllowRule: "groups: [staff]",
			Setup: []string{
				"Add an OIDC client that is not a public client.",
				"Choose the user groups that may use the client. In recent versions, a new client admits nobody until you do.",
			},
			Notes: []string{
				"Pocket ID sends `email_verified: false` until an address is marked as verified. Verify the addresses there, or set " +
					"[`trustEmail`](../applications/authentication.md#unverified-email-addresses) if users cannot edit their own address.",
			},
		},
	}
}

func authelia() Entry {
	return Entry{
		Name: "authelia", Title: "Authelia",
		TokenURLPattern: "*/api/oidc/token", JWKSURLPattern: "*/jwks.json",
		OptionalScopes: []string{"groups"},
		RecheckAfter:   time.Hour,
		Logout:         &Logout{Path: "../../logout", ReturnParameter: "rd", PreferStandard: true},
		Recipe: Recipe{
			ExampleIssuer: "https://auth.example.com", ExampleAllowRule: "groups: [staff]",
			Setup: []string{
				"Add a client under `identity_providers.oidc.clients`. Authelia stores a hash of the secret; headgate needs the " +
					"secret itself.",
				"For refresh tokens, give the client `scopes: [openid, email, profile, groups, offline_access]` and " +
					"`grant_types: [authorization_code, refresh_token]`.",
			},
			Notes: []string{
				"A client with Authelia's default scopes also works, but gets no refresh token. By default Authelia then asks for " +
					"consent at every recheck, so headgate rechecks less often than at other providers.",
			},
		},
	}
}

func dex() Entry {
	return Entry{
		Name: "dex", Title: "Dex",
		TokenURLPattern: "{issuer}/token", JWKSURLPattern: "{issuer}/keys",
		OptionalScopes: []string{"groups"},
		Refresh:        RefreshHarmful, // Do not ask for a refresh token; the first note says why.
		RecheckAfter:   time.Hour,
		Recipe: Recipe{
			ExampleIssuer: "https://dex.example.com", ExampleAllowRule: "groups: [staff]",
			Setup: []string{"Add an entry with `id`, `secret` and `redirectURIs` to `staticClients`."},
			Notes: []string{
				"Dex keeps one refresh token for each user and client, so a login on a second hostname or device would end the " +
					"first session. If each user has only one session, set `offlineAccess: true`.",
				"Dex has no session of its own by default. Each recheck is therefore a new login at its connector, which may ask " +
					"for the password, so headgate rechecks less often than at other providers.",
			},
		},
	}
}

func zitadel() Entry {
	return Entry{
		Name: "zitadel", Title: "Zitadel",
		TokenURLPattern: "*/oauth/v2/token", JWKSURLPattern: "*/oauth/v2/keys",
		Recipe: Recipe{
			ExampleIssuer: "https://id.example.com", ExampleAllowRule: `"urn:zitadel:iam:org:project:roles": [staff]`,
			Setup: []string{
				"Create a web application with the authentication method **Code**, and turn on **Refresh Token**.",
				"For roles, turn on **Assert Roles on Authentication** in the project.",
			},
			Notes: []string{
				"Zitadel sends roles as the keys of an object. A rule matches those keys, whichever organization granted the role.",
			},
		},
	}
}

func entra() Entry {
	return Entry{
		Name: "entra", Title: "Entra ID",
		TokenURLPattern: "https://login.microsoftonline.*/token", JWKSURLPattern: "*",
		LoginHintClaim: "preferred_username", // A browser can be signed in to several accounts, so a recheck must name one.
		Recipe: Recipe{
			ExampleIssuer: "https://login.microsoftonline.com/TENANT-ID/v2.0", ExampleAllowRule: "roles: [staff]",
			Setup: []string{
				"Register a single-tenant application with the platform **Web**. Use the value of its client secret, not the ID " +
					"of the secret.",
				"Define app roles and assign them to users, or add the groups claim under **Token configuration**. " +
					"The claim `groups` holds object IDs, and is missing for a user with more than 200 groups.",
			},
			Notes: []string{
				"The issuer must contain the ID of your tenant. `common` and `organizations` do not work.",
				"Entra ID does not verify `email`, and Microsoft advises against authorizing by it. Write rules on `roles`, " +
					"`groups` or `oid`. `forward` still passes the address to the pod.",
			},
		},
	}
}

func google() Entry {
	return Entry{
		Name: "google", Title: "Google",
		TokenURLPattern: "https://oauth2.googleapis.com/token", JWKSURLPattern: "*",
		Refresh:           RefreshByParameters,
		OfflineParameters: map[string]string{"access_type": "offline", "prompt": "consent"},
		LoginHintClaim:    "sub",
		SkipRevocation:    true, // Do not revoke the refresh token at logout; the last note says why.
		Recipe: Recipe{
			ExampleIssuer: "https://accounts.google.com", ExampleAllowRule: "hd: [example.com]",
			Setup: []string{"Create an OAuth client of the type **Web application**."},
			Notes: []string{
				"**Anyone can create a Google account, so write an `allow` rule.** headgate warns about a route that has none. " +
					"The claim `hd` is the domain of a Google Workspace account. Google sends no groups.",
				"Google issues a refresh token only after its consent screen, so users see that screen at each login. " +
					"`offlineAccess: false` avoids it; sessions are then checked by redirect.",
				"A logout ends only headgate's session. Revoking the refresh token would sign the user out on all devices.",
			},
		},
	}
}

func okta() Entry {
	return Entry{
		Name: "okta", Title: "Okta",
		TokenURLPattern: "*/oauth2/v1/token", JWKSURLPattern: "*/oauth2/v1/keys",
		OptionalScopes: []string{"groups"},
		Recipe: Recipe{
			ExampleIssuer: "https://example.okta.com", ExampleAllowRule: "groups: [staff]",
			Setup: []string{
				"Create an OIDC web application, allow the grant type **Refresh Token**, and assign users to it.",
				"For groups, set a groups claim filter on the application's **Sign On** tab.",
			},
		},
	}
}

func oktaCustom() Entry {
	return Entry{
		Name: "okta-custom", Title: "Okta with a custom authorization server",
		TokenURLPattern: "*/oauth2/*/v1/token", JWKSURLPattern: "*/v1/keys",
		Recipe: Recipe{
			ExampleIssuer: "https://example.okta.com/oauth2/default", ExampleAllowRule: "groups: [staff]",
			Setup: []string{
				"Create the application as for Okta, and add an access policy for it to the authorization server.",
				"For groups, add a claim `groups` to the ID token of the authorization server.",
			},
		},
	}
}

func auth0() Entry {
	return Entry{
		Name: "auth0", Title: "Auth0",
		TokenURLPattern: "https://*.auth0.com/oauth/token", JWKSURLPattern: "*",
		Logout: &Logout{Path: "/v2/logout", ReturnParameter: "returnTo", PreferStandard: true},
		Recipe: Recipe{
			ExampleIssuer: "https://example.eu.auth0.com/", ExampleAllowRule: `email: ["*@example.com"]`,
			Setup: []string{
				"Create a **Regular Web Application**, and add at least one address to its **Allowed Logout URLs**.",
				"For roles, add them to the ID token with an Action, under a name such as `https://example.com/roles`.",
			},
			Notes: []string{
				"The issuer ends with a slash. If your tenant has a custom domain, also set `provider: auth0`.",
				"Strangers can sign up unless you turn that off for each connection, so write an `allow` rule.",
			},
		},
	}
}

func cognito() Entry {
	return Entry{
		Name: "cognito", Title: "Amazon Cognito",
		TokenURLPattern: "*/oauth2/token", JWKSURLPattern: "https://*cognito-idp.*/.well-known/jwks.json",
		Scopes: []string{"email"}, OptionalScopes: []string{"profile"},
		Refresh: RefreshWithoutAsking,
		// Cognito requires a URL to return to after the logout.
		Logout: &Logout{Path: "/logout", ReturnParameter: "logout_uri", NeedsReturn: true},
		Recipe: Recipe{
			ExampleIssuer: "https://cognito-idp.REGION.amazonaws.com/POOL-ID", ExampleAllowRule: `"cognito:groups": [staff]`,
			Setup: []string{
				"Give the user pool a domain. Create an app client with a secret and the scopes `openid` and `email`.",
				"Add the value of `afterLogout` to the client's **Allowed sign-out URLs**. Without that field, add the root of each " +
					"hostname, such as `https://shop.example.com/`.",
			},
			Notes: []string{"If the user pool allows self-registration, strangers can sign up, so write an `allow` rule."},
		},
	}
}
