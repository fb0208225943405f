package model

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
)

// UsersID is a hash of the content of Users.
type UsersID string

// Users are the accounts of a PasswordAuth.
type Users struct {
	ID UsersID
	// Lines has a line "name<TAB>hash" for each user. For digest authentication the name is "user:realm".
	Lines Secret
}

// NewUsers makes Users from hashes by name. Neither may contain a control character.
func NewUsers(hashes map[string]string) *Users {
	var lines Secret
	for _, name := range slices.Sorted(maps.Keys(hashes)) {
		lines = append(lines, name+"\t"+hashes[name]+"\n"...)
	}
	sum := sha256.Sum256(lines)
	return &Users{ID: UsersID(hex.EncodeToString(sum[:16])), Lines: lines}
}
