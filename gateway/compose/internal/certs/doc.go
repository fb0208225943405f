// Package certs turns Secrets into certificates, client CAs, and credentials for TLS to backends. It is one stage of a build, which
// converts the Kubernetes objects into the proxy's configuration.
//
// It parses each version of a Secret once, and keeps the last good certificate while a Secret is broken. The stages that build hosts
// and listeners call Read and AdjustUserCount, and Choose when a host has several candidates. At the end of a build, Collect lists the
// certificates in use and reports expired ones.
package certs
