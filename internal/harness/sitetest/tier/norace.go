//go:build !race

package tier

// RaceDetector reports whether the tests run under the race detector.
const RaceDetector = false
