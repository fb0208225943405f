// Package wakeup signals a loop that it has work.
package wakeup

// Send never blocks. With a channel that holds one value, any number of calls wake the receiver once, and none is lost.
// A nil channel wakes nobody.
func Send(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
