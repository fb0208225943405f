package basicauth

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/forwardauth"
)

const (
	authTypeName  = "auth-type"
	maxRealmBytes = 256
)

// satisfyAny is the value of the annotation satisfy: true for "any", and false for "all".
type satisfyAny bool

// SatisfiesAny reports whether a request only needs to pass one of the Ingress's access checks (`satisfy: any`).
func SatisfiesAny(v *annotations.Values) bool { return bool(annotations.Get[satisfyAny](v)) }

// fromIngress adds the filter if the annotations enable password authentication or auth-url.
func fromIngress(in *filter.Ingress) {
	f := Filter{
		Any:      SatisfiesAny(in.Values),     // true for `satisfy: any`
		External: forwardauth.FromIngress(in), // the authentication server of auth-url, or nil
		Except:   in.NoAuthLocations,          // path prefixes that need no authentication
	}
	if password, enabled := annotations.Lookup[Password](in.Values); enabled {
		password.Setting = in.Setting("auth-secret") // problems with the Secret are later reported on this annotation
		f.Password = &password
	}
	if f.External == nil && f.Password == nil {
		return
	}
	if f.Any {
		// AccessFingerprint is a text that sums up who has access. headgate compares it between two versions of an Ingress, to see whether an
		// edit changes that. `satisfy: any` affects the access, so append " any". With an IP allow-list, append " any of <ID of the list>".
		in.AccessFingerprint += " any"
		// Only an allow-list lets clients skip authentication. Merely not being on a deny-list is not enough.
		hasAllowList := false
		if ranges := in.Values.SourceRanges; ranges != nil {
			hasAllowList = ranges.Allow != nil || ranges.Whitelist != nil // allowlist-source-range, or its older name whitelist-source-range
		}
		if hasAllowList {
			f.ByAddress = true // admit the clients on the allow-list without authentication
			listID := "all"    // in.IPAllowList is nil if the list covers every address
			if in.IPAllowList != nil {
				listID = string(in.IPAllowList.ID)
			}
			in.AccessFingerprint += " of " + listID
		}
	}
	in.Add(f)
}

// declareAnnotations declares the annotations for password authentication, and the annotation satisfy.
func declareAnnotations() []annotations.Annotation {
	types := []string{"basic", "digest"}
	formats := []string{"auth-file", "auth-map"}
	modes := []string{"all", "any"}
	// Family declares a group of annotations that are parsed into one value. Here that value is a Password, which starts out empty.
	passwordFamily := annotations.Family(Password{}, []annotations.Of[Password]{{
		Name: authTypeName,
		Doc: "Requires the username and password of a user in auth-secret. Requests without valid credentials get 401. The Authorization " +
			"header is not passed to the backend.",
		Values: annotations.WordValues(types), Default: "none", Example: "basic", Risk: annotations.Low,
		// Word accepts one of the listed words, and passes it to the function that stores it.
		Parse: annotations.Word(types, func(v *Password, word string) { v.Digest = word == "digest" }),
		CheckConflict: func(v *Password) error {
			if v.Secret.Name == "" {
				return errors.New("there are no users; add the annotation auth-secret with the name of a Secret")
			}
			return nil
		},
	}, {
		Name: "auth-secret",
		Doc: "The Secret that holds the users for auth-type. It must have the type Opaque and be in the namespace of the Ingress. The paths " +
			"return 503 if auth-type is not set, or if the Secret is missing or has no valid user.",
		Values: "name or namespace/name", Default: "none", Example: "basic-auth", Risk: annotations.Medium,
		Needs:              authTypeName, // This annotation depends on auth-type.
		ImpliesRestriction: true,         // The paths fail closed if this annotation is set without auth-type.
		// ParsedBy runs a parser, and passes the result to the function that stores it.
		Parse: annotations.ParsedBy(annotations.ParseRef, func(v *Password, ref claim.Ref) { v.Secret = ref }),
	}, {
		Name: "auth-secret-type",
		Doc: "The format of auth-secret. With auth-file, the key auth holds an htpasswd or htdigest file. With auth-map, each key is a " +
			"username, and its value is the password hash.",
		Values: annotations.WordValues(formats), Default: "auth-file", Example: "auth-map", Risk: annotations.Low, Needs: authTypeName,
		Parse: annotations.Word(formats, func(v *Password, word string) { v.OneUserPerEntry = word == "auth-map" }),
	}, {
		Name:   "auth-realm",
		Doc:    "The realm in WWW-Authenticate. With digest authentication, only the users of this realm can sign in.",
		Values: fmt.Sprintf("text of at most %d bytes", maxRealmBytes), Default: "empty", Example: "Staff only",
		Risk: annotations.Medium, Needs: authTypeName,
		Parse: annotations.ParsedBy(ParseRealm, func(v *Password, realm string) { v.Realm = realm }),
	}})
	const satisfyAll satisfyAny = false // the default
	satisfyFamily := annotations.Family(satisfyAll, []annotations.Of[satisfyAny]{{
		Name: "satisfy",
		Doc: "Selects whether a request must pass all access checks or just one of them. The checks are the client IP lists, auth-type and " +
			"auth-url. With any, clients in allowlist-source-range need not sign in. All other clients can get access by signing in, even those " +
			"in denylist-source-range.",
		Values: annotations.WordValues(modes), Default: "all", Example: "any", Risk: annotations.Low,
		DefaultIfInvalid: true, // An invalid value means the default and a warning.
		Parse:            annotations.Word(modes, func(v *satisfyAny, word string) { *v = word == "any" }),
	}})
	return slices.Concat(passwordFamily, satisfyFamily)
}

// ParseRealm checks the realm of a Password.
func ParseRealm(value string) (string, error) {
	if len(value) > maxRealmBytes || !utf8.ValidString(value) || strings.ContainsFunc(value, unicode.IsControl) {
		return "", fmt.Errorf("the value is not a valid realm; write one line of at most %d bytes", maxRealmBytes)
	}
	return value, nil
}
