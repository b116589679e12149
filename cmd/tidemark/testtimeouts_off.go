//go:build !testtimeouts

package main

// testTimeouts sets none: nothing changes the timeouts of the program that users get.
func testTimeouts() serviceTimeouts { return serviceTimeouts{} }
