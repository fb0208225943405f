// Package attach is the stage that applies EdgePolicies.
//
// Resolve reads each changed policy and looks up its Secrets, ConfigMaps and URLs, once for all routes that use it. Attach then gives
// each path of an object the combined filters of its policies, or closes the path if one of them cannot be served.
// docs/design/0030-policies.md has the reasons.
package attach
