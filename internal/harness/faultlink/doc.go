// Package faultlink is a TCP proxy that injects network faults in tests. A [Link] can be slow ([Link.SetSpeed]), and it
// can fail in three ways:
//
//	                  open connections                  new connections
//	[Link.Cut]        are closed                        are closed at once
//	[Link.Stall]      deliver their data after Heal     likewise
//	[Link.BlackHole]  never deliver anything again      likewise, if they begin before Heal
//
// If one end closes, the other sees that during any fault; in a stall, only after the data before it.
//
// Otherwise bytes keep their order and none is lost. The link counts the bytes in each direction, so that a test can
// compute which share of them was useful.
//
//	link, err := faultlink.Listen("127.0.0.1:4222", faultlink.Speed{Rate: 2 * faultlink.Mbit, RoundTrip: time.Second})
//	...
//	nats.Connect(link.URL())
//
// [Listen] models a link between sites, with a router (see [Config.Router]). The sender is throttled by the link and
// not by memory, and data that was in flight when the receiver closed has still used the link. Two things are better
// than on a real link: a dial returns at once, and packet headers cost nothing. [ListenWith] builds other links.
package faultlink
