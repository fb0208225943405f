package snapshot

import "strings"

// AppliedOrigin begins the Origin of an object from `headgate apply`: "applied/shop:12". That of a file never begins so.
const AppliedOrigin = "applied/"

// Applied reports whether the object was handed to this host by `headgate apply`.
func (m *Meta) Applied() bool { return strings.HasPrefix(m.Origin, AppliedOrigin) }
