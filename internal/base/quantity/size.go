// Package quantity parses sizes, rates and durations in the forms that users type, and prints them.
package quantity

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"strconv"
	"strings"
)

// SizeUnits are the first letters of the units of size, from KiB upwards.
const SizeUnits = "KMGTPE"

// ParseSize parses a number of bytes: 512, 64KiB, 1.5 GiB, 10Gi, 10G. All units are powers of 1024.
func ParseSize(text string) (uint64, error) {
	number, unit := splitQuantity(text)
	n, err := parseDecimal(number)
	if err != nil {
		return 0, fmt.Errorf("size %q: %w", text, err)
	}
	shift, ok := unitShift(strings.ToUpper(unit))
	if !ok {
		return 0, fmt.Errorf("size %q: the unit is one of K, M, G, T or KiB, MiB, GiB, TiB", text)
	}
	if shift == 0 && !n.IsInt() { // 1.5 without a unit is a typo, and could shrink an image
		return 0, fmt.Errorf("size %q: it lacks a unit: %w", text, errSizeForm)
	}
	n.Mul(n, new(big.Rat).SetInt64(1<<shift))
	if !n.IsInt() {
		n = roundUpToSectors(n)
	}
	switch {
	case n.Sign() == 0:
		return 0, fmt.Errorf("size %q: it must be more than zero", text)
	case !n.Num().IsInt64():
		return 0, fmt.Errorf("size %q: it is too large", text)
	}
	return n.Num().Uint64(), nil
}

// roundUpToSectors rounds a fractional number of bytes, such as 1.3G, up to whole sectors, so that the disk does not end in
// a partial sector.
func roundUpToSectors(n *big.Rat) *big.Rat {
	const sector = 512
	n.Quo(n, big.NewRat(sector, 1))
	whole := new(big.Int).Quo(n.Num(), n.Denom())
	whole.Add(whole, big.NewInt(1))
	return n.SetInt(whole.Mul(whole, big.NewInt(sector)))
}

// splitQuantity separates a number from its unit. A space may precede the unit.
func splitQuantity(text string) (number, unit string) {
	text = strings.TrimSpace(text)
	number = strings.TrimRightFunc(text, func(r rune) bool { return r != '.' && r != ',' && (r < '0' || r > '9') })
	return number, strings.TrimSpace(text[len(number):])
}

// errSizeForm shows how a size is written.
var errSizeForm = errors.New("write it like 512, 64KiB, 1.5GiB or 10G")

// parseDecimal parses a number that may have a decimal point or a decimal comma. It rejects a number in which the point
// or comma could be a thousands separator: 1,500 means 1.5 in some locales and 1500 in others.
func parseDecimal(number string) (*big.Rat, error) {
	const digitsMax = 20
	whole, fraction, hasFraction := strings.Cut(strings.Replace(number, ",", ".", 1), ".")
	hasAllParts := whole != "" && (!hasFraction || fraction != "")
	onlyDigits := strings.Trim(whole+fraction, "0123456789") == ""
	if !hasAllParts || !onlyDigits || len(number) > digitsMax {
		return nil, errSizeForm
	}
	if len(fraction) == 3 && strings.Trim(whole, "0") != "" {
		return nil, fmt.Errorf("it may mean %s%s or %s.%s: write it without a point or comma",
			whole, fraction, whole, strings.TrimRight(fraction, "0"))
	}
	n, ok := new(big.Rat).SetString(whole + "." + fraction + "0")
	if !ok {
		return nil, errSizeForm
	}
	return n, nil
}

// unitShift returns the base-2 logarithm of the bytes in a unit of size, such as 20 for MIB, and whether the unit is
// known. The unit must be in upper case.
func unitShift(unit string) (int, bool) {
	if unit == "" || unit == "B" {
		return 0, true
	}
	i := strings.IndexByte(SizeUnits, unit[0])
	knownSuffix := strings.HasPrefix("IB", unit[1:]) // as in G, GI and GIB
	return 10 * (i + 1), i >= 0 && knownSuffix
}

// ParseRate parses bytes or bits per second: 10MiB/s, 10MB/s, 100 Mbit/s, 100Mbps.
func ParseRate(text string) (uint64, error) {
	size := strings.TrimSuffix(strings.TrimSpace(text), "/s")
	number, unit := splitQuantity(size)

	// Units of bits, and units like MB, are powers of 1000. All others are those of a size.
	bitUnits := map[string]int64{"bit": 1, "kbit": 1e3, "mbit": 1e6, "gbit": 1e9}
	byteUnits := map[string]int64{"kB": 8e3, "KB": 8e3, "MB": 8e6, "GB": 8e9} // only a capital B certainly means bytes
	bitsPerUnit, decimal := bitUnits[strings.ToLower(strings.Replace(unit, "bps", "bit", 1))]
	if !decimal {
		bitsPerUnit, decimal = byteUnits[unit]
	}
	if !decimal {
		if _, binary := unitShift(strings.ToUpper(unit)); !binary {
			return 0, fmt.Errorf("rate %q: write it like 10MiB or 10MB for bytes per second, or 50Mbit for bits", text)
		}
		return ParseSize(size)
	}

	n, err := parseDecimal(number)
	if err != nil {
		return 0, fmt.Errorf("rate %q: %w", text, err)
	}
	bytes, _ := n.Mul(n, big.NewRat(bitsPerUnit, 8)).Float64()
	if bytes < 1 || bytes >= math.MaxInt64 {
		return 0, fmt.Errorf("rate %q: it is out of range", text)
	}
	return uint64(bytes), nil
}

// IsSizeUnit reports whether a word is a unit like GiB.
func IsSizeUnit(word string) bool {
	_, ok := unitShift(strings.ToUpper(word))
	return ok && len(word) >= len("Gi")
}

// Size formats a number of bytes. Whole units have no fraction.
func Size(n uint64) string {
	shift, unit := 0, "B"
	for i := range len(SizeUnits) {
		if n>>(10*(i+1)) == 0 {
			break
		}
		shift = 10 * (i + 1)
		unit = SizeUnits[i:i+1] + "iB"
	}
	if n%(1<<shift) == 0 {
		return strconv.FormatUint(n>>shift, 10) + unit
	}
	return strconv.FormatFloat(float64(n)/float64(uint64(1)<<shift), 'f', 1, 64) + unit
}
