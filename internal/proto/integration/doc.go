// Package integration holds no code, only the tests of rpc and detour that need a site.
//
// A site is built on those packages, and both have tests of their private parts. Beside those, these tests would make
// go compile api, the bus and the embedded server once more for each.
package integration
