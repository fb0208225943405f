package report

import (
	"crypto/sha256"
	"encoding/hex"
)

// CauseID returns the ID of a finding for --accept. It is stable between runs. A release that rewords the finding changes it.
func CauseID(subject, message string) string { return CauseIDWithValue(subject, message, "") }

// CauseIDWithValue returns an ID that also changes with a value of the user's input.
func CauseIDWithValue(subject, message, value string) string {
	sum := sha256.Sum256([]byte(subject + "\x00" + message + value))
	return hex.EncodeToString(sum[:4])
}
