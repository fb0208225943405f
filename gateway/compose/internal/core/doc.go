// Package core holds the data that all stages of gateway/compose share: the options, the indexed snapshot, and the problems found so far.
//
// It is also how the stages tell each other what to do. Inputs has sets such as DirtyHosts. An early stage adds the hosts that a
// change affects, and a later stage builds those hosts and empties the set. Data that only one stage needs belongs in that stage.
package core
