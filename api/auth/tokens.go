package auth

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"headgate/api"
	"headgate/internal/lazyregexp"
)

var tokenNamePattern = lazyregexp.New(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)

// TokenRequest describes an API token to create. If Seconds is 0, the token is valid until it is revoked.
type TokenRequest struct {
	Name string `json:"name"`
	Grant
}

// Bearer returns the token in the Authorization header of a request, or "".
func Bearer(r *http.Request) string {
	if scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		return token
	}
	return ""
}

func hasName(name string) func(entry) bool { return func(e entry) bool { return e.Name == name } }

func (k *Keyring) CreateToken(request TokenRequest, issuer string) (Issued, error) {
	if !tokenNamePattern.MatchString(request.Name) {
		return Issued{}, api.Errorf(http.StatusBadRequest,
			"%q is not a valid token name: write lower-case letters, digits and '-', such as terraform", request.Name)
	}
	if err := request.validate(Token); err != nil {
		return Issued{}, err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if slices.ContainsFunc(append(k.validIssued(), k.configured...), hasName(request.Name)) {
		return Issued{}, api.Errorf(http.StatusConflict, "there is a token %s already: revoke it first, or choose another name", request.Name)
	}
	credential := Credential{Name: request.Name, Kind: Token, Role: request.Role, Issuer: issuer}
	hashedEntry, tokenWithSecret := generateSecret(credential, request.lifetime())
	updatedEntries := append(k.validIssued(), hashedEntry)
	if err := k.save(updatedEntries); err != nil {
		return Issued{}, err
	}
	k.issued = updatedEntries
	return tokenWithSecret, nil
}

func (k *Keyring) List() []Credential {
	k.mu.Lock()
	defer k.mu.Unlock()
	var list []Credential
	for _, e := range append(k.validIssued(), k.configured...) {
		list = append(list, e.Credential)
	}
	slices.SortFunc(list, func(a, b Credential) int { return cmp.Or(cmp.Compare(b.Kind, a.Kind), cmp.Compare(a.Name, b.Name)) })
	return list
}

// Revoke invalidates a token or a session immediately. If the change cannot be saved, Revoke returns an error. The credential is then still
// revoked, but becomes valid again when the daemon restarts.
func (k *Keyring) Revoke(name string) (Credential, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.issued = k.validIssued()
	index := slices.IndexFunc(k.issued, hasName(name))
	switch {
	case index < 0 && slices.ContainsFunc(k.configured, hasName(name)):
		return Credential{}, api.Errorf(http.StatusConflict,
			"the token %s is in the configuration: remove it from dashboard.tokens and run `headgate reload`", name)
	case index < 0:
		return Credential{}, api.Errorf(http.StatusNotFound, "there is no token or session %q: see `headgate token list`", name)
	}
	revoked := k.issued[index].Credential
	k.issued = slices.Delete(k.issued, index, index+1)
	// Revoking a token also ends the sessions that were opened with it.
	if err := k.save(k.validIssued()); err != nil {
		return revoked, fmt.Errorf("%s is revoked only until the daemon restarts: %w", name, err)
	}
	return revoked, nil
}
