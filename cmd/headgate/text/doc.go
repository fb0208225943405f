// Package text prints answers for people: what the commands show without -o json. It only formats. Everything that it prints
// is in the data that it is given, so that an API can offer the same.
package text
