//go:build medium || long

package tier

// MediumRun reports whether the tests are built with -tags medium or long.
const MediumRun = true
