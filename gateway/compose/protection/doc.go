// Package protection compares the access control of routes.
package protection
