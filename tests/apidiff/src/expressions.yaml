# The types of generated CEL expressions; `expressions.rs` describes the members. `$name` stands for
# an expression of that type. Values that api-differences.md lists as differences are left out.
bool:
  schemas: [{type: boolean}]
  values: [true, false]
  forms: [
    "!$bool", "$bool && $bool", "$bool || $bool", "$bool < $bool", "bool($number)",
    "$int < $int", "$int <= $double", "$uint > $int", "$double >= $uint", "$double == $double", "$int in $ints",
    "$string == $string", "$string < $string", "$bytes <= $bytes", "$string in $strings", "$string in $map",
    "$string.contains($string)", "$string.startsWith($string)", "$string.endsWith($string)",
    "$string.matches($pattern)", "matches($string, $pattern)",
    "$time < $time", "$time == $time", "$duration >= $duration",
    "$ints == $ints", "$set == $set", "$map != $map", "$optional == $optional", "$ints.isSorted()", "$strings.isSorted()",
    "$ints.all(x, 6 / x > $int)", "$ints.exists(x, 6 / x == $int)", "$ints.exists_one(x, x > $int)",
    "$strings.all(x, $strings.exists_one(y, x == y))", "$strings.exists(x, x.matches($pattern))",
    "$ints.all(i, x, i < x)", "$map.exists(k, v, k == v)", "$map.existsOne(k, v, v.contains(k))", "$map.all(k, k.startsWith($string))",
    "has($map.a)", "has($object.name)", "has($object.x__dash__y)", "$optional.hasValue()", "$object.?tags[?0].hasValue()",
    "$objects.all(x, has(x.port) && x.port > 0)", "$objects.exists(x, x.name == $string)",
    "sets.contains($ints, $ints)", "sets.equivalent($set, $strings)", "sets.intersects($strings, $strings)",
    "type($either) == int", "type($either) == string", "$either == $int", "$either != $string", "$either < $int", "$either.matches($pattern)",
    "dyn($int) == $double", "dyn($uint) in $ints", "dyn($string) == null", "type($ints) == list", "type($map) == map",
    "isURL($link)", "isIP($address)", "isCIDR($range)", "isQuantity($amount)", "isSemver($version)", "isSemver($version, true)",
    "ip.isCanonical($address)", "ip($address) == ip($address)", "ip($address).isLoopback()", "ip($address).isUnspecified()",
    "ip($address).isGlobalUnicast()", "ip($address).isLinkLocalUnicast()", "ip($address).isLinkLocalMulticast()",
    "cidr($range).containsIP($address)", "cidr($range).containsIP(ip($address))", "cidr($range).containsCIDR($range)", "cidr($range) == cidr($range).masked()",
    "quantity($amount) == quantity($amount)", "quantity($amount).isLessThan(quantity($amount))",
    "semver($version) == semver($version)", "semver($version, true).isGreaterThan(semver($version))",
    "format.dns1123Label().validate($string).hasValue()", "format.dns1123SubdomainPrefix().validate($string).hasValue()",
    "format.qualifiedName().validate($string).hasValue()", "format.labelValue().validate($string) == optional.none()",
    "format.uri().validate($link).hasValue()", "format.named('dns1035Label').value().validate($string).hasValue()"]
int:
  schemas: [{type: integer}]
  values: [0, 1, 2, 3, -1, 1, 2, -7, 100, 9007199254740993, 9223372036854775807]
  forms: [
    "$int + $int", "$int - $int", "$int * $int", "$int / $int", "$int % $int", "-($int)", "$bool ? $int : $int",
    "int($double)", "int($uint)", "int($number)", "int($time)", "int($duration)", "int($either)",
    "size($string)", "$bytes.size()", "size($ints)", "$map.size()", "size($set + $set)",
    "$ints[$int]", "$ints.sum()", "$ints.min()", "$ints.max()", "$ints.indexOf($int)", "$strings.lastIndexOf($string)",
    "$string.indexOf($string)", "$string.indexOf($string, $int)", "$string.lastIndexOf($string)", "$string.lastIndexOf($string, $int)",
    "$time.getFullYear()", "$time.getMonth($zone)", "$time.getDayOfYear($zone)", "$time.getDayOfMonth()", "$time.getDate($zone)",
    "$time.getDayOfWeek()", "$time.getHours()", "$time.getHours($zone)", "$time.getMinutes($zone)", "$time.getMilliseconds()",
    "$duration.getHours()", "$duration.getMinutes()", "$duration.getSeconds()", "$duration.getMilliseconds()",
    "$object.port", "$object.?port.orValue($int)", "$objects.filter(x, has(x.port)).size()",
    "ip($address).family()", "cidr($range).prefixLength()", "sign(quantity($amount))", "quantity($amount).add($int).compareTo(quantity($amount))",
    "semver($version).compareTo(semver($version))", "semver($version, true).minor()"]
uint:
  literal: "%u"
  values: [0, 1, 7, 18446744073709551615]
  forms: ["$uint + $uint", "$uint - $uint", "$uint * $uint", "$uint / $uint", "$uint % $uint", "uint($int)", "uint($double)", "uint($number)"]
double:
  literal: "double(%)"
  schemas: [{type: number}]
  values: [0, 1, 0.1, -0.5, 2.5, 1234567.891, 1.0e+21, 1.0e-7]
  forms: [
    "$double + $double", "$double * $double", "$double / $double", "-$double", "double($int)", "double($uint)", "double($number)",
    "[$double, $double].sum()", "[$double, $double].max()", "quantity($amount).sub(quantity($amount)).asApproximateFloat()"]
string:
  schemas: [{type: string, maxLength: 20}, {type: string, maxLength: 63}, {type: string}]
  values: ["", a, b, a, ab, "a,b,,a", " A b\t", a-b.c, a/b, "Äßé日本", "a\"\\'", "12", a-]
  forms: [
    "$string + $string", "$bool ? $string : $string", "string($int)", "string($double)", "string($bytes)", "string($duration)", "string($either)",
    "$string.charAt($int)", "$string.lowerAscii()", "$string.upperAscii()", "$string.trim()", "strings.quote($string)",
    "$string.replace($string, $string)", "$string.replace($string, $string, $int)", "$string.substring($int)", "$string.substring($int, $int)",
    "$string.find($pattern)", "$strings.join()", "$strings.join($string)", "$strings[$int]", "$strings.min()",
    "$map[$string]", "$map.a", "$object.name", "$object.__namespace__", "$objects[$int].name", "$optional.value()", "$optional.orValue($string)",
    "'%s %d'.format([$string, $int])", "'%s'.format([$double])", "'%f'.format([$double])", "'%.2f'.format([$double])", "'%e'.format([$double])",
    "'%x %o %b'.format([$int, $uint, $bool])", "'%X'.format([$string])", "'%s'.format([$strings])", "'%s'.format([$map])", "'%s %s'.format([$duration, $either])",
    "url($link).getScheme()", "url($link).getHost()", "url($link).getHostname()", "url($link).getPort()", "url($link).getEscapedPath()",
    "string(ip($address))", "string(cidr($range).masked())", "string(cidr($range).ip())"]
bytes:
  literal: "b%"
  text: "'%x'.format([x])"
  schemas: [{type: string, format: byte, maxLength: 40}]
  values: [YQ==, YWJj, w6Q=, gA==]
  forms: ["$bytes + $bytes", "bytes($string)"]
time:
  literal: "timestamp(%)"
  text: "string(int(x)) + ' ' + string(x.getMilliseconds())"
  schemas: [{type: string, format: date-time}]
  values: ["2024-02-29T23:59:59Z", "2025-03-30T01:30:00.123456Z", "2025-01-01T00:30:00+02:00", "1969-12-31T23:59:59.5Z", "9999-12-31T12:59:59Z"]
  forms: ["$time + $duration", "$duration + $time", "$time - $duration", "timestamp($int)", "[$time, $time].min()"]
duration:
  literal: "duration(%)"
  schemas: [{type: string, format: duration}]
  values: [0s, 1s, 90m, -1.5h, 1h2m3.004s, 1ns, 100us, 1d, 2 weeks, 2000000h]
  forms: ["$duration + $duration", "$duration - $duration", "$time - $time", "[$duration, $duration].sum()", "duration($number + 's')"]
ints:
  text: "'%s'.format([x])"
  schemas: [{type: array, maxItems: 5, items: {type: integer}}]
  values: [[], [1], [1, 2, 3], [3, 0, 3, -1]]
  forms: [
    "$ints + $ints", "[$int, $int]", "$ints.map(x, x * $int)", "$ints.map(x, x > 0, 6 / x)", "$ints.filter(x, x != $int)", "$ints.transformList(i, x, i + x)",
    "$ints.sort()", "$ints.sortBy(x, -x)", "$ints.reverse()", "$ints.distinct()", "$ints.slice($int + 0, $int + 0)", "[$ints, $ints].flatten()", "lists.range($int % 5)"]
strings:
  text: "string(size(x)) + x.join('|')"
  schemas: [{type: array, maxItems: 4, items: {type: string, maxLength: 10}}]
  values: [[], [a], [b, a, b], ["", ä, B]]
  forms: [
    "$strings + $strings", "$set + $strings", "[?$optional, $string]", "$string.split($string)", "$string.split($string, $int)",
    "$string.findAll($pattern)", "$string.findAll($pattern, $int)", "$strings.sort()", "$strings.distinct()", "$strings.map(x, x + x)", "$strings.filter(x, x != '')",
    "$map.map(k, k).sort()", "$objects.map(x, x.name)", "$object.tags", "[$optional, $optional].unwrapOpt()", "url($link).getQuery()['a']"]
map:
  text: "'%s'.format([x])"
  schemas: [{type: object, maxProperties: 3, additionalProperties: {type: string, maxLength: 10}}]
  values: [{}, {a: a}, {b: "", a: ab, a/b: c}]
  forms: ["{$string: $string}", "{?'a': $optional}", "$map.transformMap(k, v, v + k)", "$strings.transformMapEntry(i, x, {x: x})"]
optional:
  literal: "optional.ofNonZeroValue(%)"
  text: "x.orValue('none')"
  values: ["", a]
  forms: [
    "optional.of($string)", "$map[?$string]", "$map.?a", "$strings[?$int]", "$strings.first()", "$strings.last()", "$object.?name", "$objects[?$int].name",
    "$optional.or($optional)", "$optional.optMap(x, x + x)", "$optional.optFlatMap(x, $map[?x])"]

# These are only arguments.
set:
  literal: null
  schemas: [{type: array, maxItems: 4, x-kubernetes-list-type: set, items: {type: string, maxLength: 10}}]
  values: [[], [a], [a, b], [b, a]]
either:
  literal: null
  schemas: [{x-kubernetes-int-or-string: true}, {x-kubernetes-int-or-string: true, maxLength: 10}]
  values: [1, 100, "1", a, 50%]
object:
  literal: null
  schemas:
    - type: object
      properties:
        name: {type: string, maxLength: 10, nullable: true}
        namespace: {type: string, enum: [a, abcdefghijklmnopqrstuvwxyz]}
        x-y: {type: boolean}
        port: {type: integer}
        tags: {type: array, maxItems: 2, items: {type: string, maxLength: 5}}
  values: [{}, {name: null, tags: []}, {name: a, namespace: a, x-y: false, port: 0, tags: [a]}]
objects:
  literal: null
  schemas:
    - type: array
      maxItems: 4
      x-kubernetes-list-type: map
      x-kubernetes-list-map-keys: [name]
      items: {type: object, required: [name], properties: {name: {type: string, maxLength: 10}, port: {type: integer}}}
  values: [[], [{name: a, port: 1}], [{name: b}, {name: a, port: 2}]]
pattern:
  schemas: [{type: string, maxLength: 30}]
  values: [a, "", "^[a-z]+$", "a*", '\w+', '\b', '\s|,', "(?i)ä", "[[:alpha:]]{2}", '^\pL', '[\w-.]', "a{,2}", '\Q.\E', "(?P<n>b)?", "(", "(?=a)"]
number:
  schemas: [{type: string, maxLength: 30}]
  values: ["1", "0", "-3", "+4", "010", "0x10", "1.5", ".5", "1e3", "", "true", "T", NaN, "-Inf", "9223372036854775808"]
zone:
  values: [UTC, "", Europe/Berlin, America/St_Johns, "+05:30", "-00:30", "2:00", Nowhere]
link:
  schemas: [{type: string, maxLength: 60}]
  values: ["https://a.example", "HTTP://u:p@A.example:80/a%2Fb c?a=1&a=+2#f", "http://[::1]:8080/", "/a?a", a.example, "a.example:80", "s3://b/k", ""]
address:
  schemas: [{type: string, maxLength: 45}]
  values: [10.0.0.1, 0.0.0.0, 127.0.0.1, 169.254.0.1, 224.0.0.1, 255.255.255.255, 010.0.0.1, "::", "::1", "fe80::1%a", "ff02::1", "2001:DB8:0:0:1::", "::ffff:10.0.0.1", "::1.2.3.4"]
range:
  schemas: [{type: string, maxLength: 45}]
  values: [10.0.0.0/8, 10.0.0.1/24, 0.0.0.0/0, 10.0.0.1/32, 10.0.0.0/33, 10.0.0.0/08, 10.0.0.1, "::/0", "2001:db8::1/32", "::ffff:10.0.0.0/104"]
amount:
  schemas: [{type: string, maxLength: 20}]
  values: ["0", "1", 1000m, 500m, "-2", 1Ki, 1k, 1.5Gi, "1e3", 1K, 1 Gi, ""]
version:
  schemas: [{type: string, maxLength: 30}]
  values: [1.2.3, 1.10.0, v1.2.3, "1.2", "1", 01.02.3, 1.2.3-rc.1, 1.2.3-rc.a, 1.2.3+b, 1.2.3-01, v1.2-rc]
