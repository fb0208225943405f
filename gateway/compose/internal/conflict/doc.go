// Package conflict is the last stage for hosts. It settles what no host can decide by itself.
//
// AssignHostNames decides who gets a host name on a port that Gateways share with Ingresses or with each other. ListOrders decides who
// may order its certificate. CloseGaps makes requests fail closed where the winner of a conflict lacks a check that the loser has.
package conflict
