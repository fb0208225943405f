// Package text formats the output of commands for a terminal. It prints only what is in the data that it is given, so that `-o json`
// and the API offer the same information.
package text
