// Package rulehost builds the virtual hosts of Gateway listeners from the rules of HTTPRoutes and GRPCRoutes. It is one stage of
// gateway/compose.
//
// Thousands of routes may share a hostname, and no route affects how another route is built. So each route is built by itself, into a Part.
// The parts of a host are then merged in the order of precedence that Gateway API defines.
//
// The conversion of a single rule into the form that the proxy serves is in the package routing.
package rulehost
