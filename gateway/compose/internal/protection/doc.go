// Package protection finds the requests that would bypass access control because of a conflict or a broken object.
//
// For example, an open Ingress and a younger one with a password both claim /admin. The older one wins, so the password would
// never be asked for. Such a case is called a gap. FindGaps finds the gaps of one host, and says which requests must fail closed.
// The package also compares the access checks of routes, and enforces path delegation (the "delegate" field of an EdgePolicy).
//
// It keeps no state. The stages attach and conflict call it. docs/design/protection.md explains the rule.
package protection
