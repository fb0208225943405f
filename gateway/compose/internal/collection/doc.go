// Package collection has the generic maps, indexes and sorted lists with which the stages of gateway/compose update their results
// without computing them again. It knows nothing about routes or Kubernetes.
package collection
