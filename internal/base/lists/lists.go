// Package lists has the functions on slices that package slices lacks.
package lists

import "slices"

// Map returns the result of f for each element, in order. It never returns nil, so JSON shows an empty result as [].
func Map[T, U any](all []T, f func(T) U) []U {
	results := make([]U, len(all))
	for i, one := range all {
		results[i] = f(one)
	}
	return results
}

// Find returns the first element that matches, or the zero value if none does.
func Find[T any](all []T, match func(T) bool) (first T, found bool) {
	if i := slices.IndexFunc(all, match); i >= 0 {
		return all[i], true
	}
	return first, false
}

// Count returns how many elements match.
func Count[T any](all []T, match func(T) bool) (n int) {
	for _, one := range all {
		if match(one) {
			n++
		}
	}
	return n
}
