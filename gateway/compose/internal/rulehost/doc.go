// Package rulehost is the stage that builds the hosts of Gateway listeners from the rules of HTTPRoutes and GRPCRoutes.
//
// Thousands of routes may share a host name, and none of them changes another. So each route is built by itself, as a Part, and the
// parts of a host are merged in the order of precedence that Gateway API defines.
// The package routing converts each single rule into the form that the proxy serves.
package rulehost
