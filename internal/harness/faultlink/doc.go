// Package faultlink is a slow line between sites, for tests: a TCP proxy whose connections
// share one rate in each direction, wait in one bounded queue as in a router, and have a
// round trip. It counts the bytes each way, so that a test can say which part of them was
// of use.
//
//	line, err := faultlink.Listen("127.0.0.1:4222", faultlink.Line{Rate: 2 * faultlink.Mbit, RoundTrip: time.Second})
//	...
//	nats.Connect(gateway.URL())
//
// What it does as a real line: the sender is held back by the line, not by memory (segments
// and windows are small, so that its kernel takes no megabytes at once); what was on the line
// when the receiver hung up has used it; bytes keep their order, and none is lost. Two things
// are better than on a real line: connecting takes no time before the first byte, and headers
// of packets cost nothing.
package faultlink
