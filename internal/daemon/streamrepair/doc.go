// Package streamrepair makes the streams of a site anew from what can be read of them, and from what
// copies and journals know, where a disk has damaged them or they are gone.
//
//	streams, message by message ─┐
//	journals: the last tag       ├─► survey ─► plan ─► new streams, which take the old ones' places
//	copies: whose, and their tags┘              └───► what nobody knows any more
//
// A message that cannot be read is replaced by one that says nothing, so that each of the others
// keeps its place: whoever remembers how far it has read goes on from there. What the lost ones
// may have said, and must not be forgotten, is said again at the end.
//
//   - INSTANCES, LIFECYCLE, DELIVERIES: nothing. Instances are heard again.
//   - NOTIFICATIONS: each directory was acquired as the map has it, by somebody who is gone. So
//     it is fenced before it is given to anybody.
//   - POSITIONS: fences as DIRECTORIES knows them; a client whose word is lost needs all that the
//     journal still holds, until it speaks again.
//   - POOLS, DIRECTORIES: the site's identity, its pools, its directories, each in the role that
//     its last tag says and mapped above every epoch that anybody names. These two are only made
//     anew when an operator asks for it ([Site]): what peers, tokens and settings are lost, or
//     had been taken back, nobody knows.
//
// [PlanRescue] uses the same survey to make a site of one node of a cluster: rescue.go collects what
// that node has, and rescueplan.go decides what becomes of each directory.
//
// Nothing is deleted: what is replaced lies in the store's folder "aside".
package streamrepair
