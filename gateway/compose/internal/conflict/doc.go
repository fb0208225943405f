// Package conflict is the last build stage for virtual hosts. It resolves the conflicts between them.
//
// AssignHostNames decides which object gets a hostname on a port that Gateways share with Ingresses or with each other.
// UpdateCertificateOrders decides which object may order the hostname's certificate. BlockCheckBypasses makes requests fail closed if the
// winner of a conflict lacks an access check, such as a login, that the loser has.
package conflict
