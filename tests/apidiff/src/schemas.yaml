# The shapes of generated schemas; `schemas.rs` describes the members. `$` stands for another
# generated schema. Values that api-differences.md lists as differences are left out.
- schema: {type: string}
  values: [a, b, "", abc, äöü, "1"]
  constraints:
    - {minLength: 1}
    - {maxLength: 2}
    - {pattern: "^[a-z]+$"}
    - {enum: [a, b]}
    - {not: {enum: [b]}}
    - {anyOf: [{maxLength: 0}, {pattern: a}]}
    - {maxLength: 3, x-kubernetes-validations: [{rule: "self != 'b'", reason: FieldValueForbidden}]}
- schema: {type: string, format: date-time}
  values: ["2025-01-01T00:00:00Z", "2025-01-01T02:00:00+02:00", "2025-06-01T00:00:00.5Z", "2025-01-01"]
  constraints:
    - {x-kubernetes-validations: [{rule: self >= oldSelf}]}
- schema: {type: integer}
  values: [0, 1, 2, -1, 10, 4294967296]
  constraints:
    - {minimum: 0, exclusiveMinimum: true}
    - {maximum: 2}
    - {multipleOf: 2}
    - {format: int32}
    - {enum: [1, 2]}
    - {oneOf: [{minimum: 1}, {maximum: 1}]}
    - {x-kubernetes-validations: [{rule: "self >= oldSelf.orValue(1)", optionalOldSelf: true}]}
- schema: {type: number}
  values: [0, 1, 0.5, -2.25, 1.0e+30]
  constraints:
    - {minimum: 0}
    - {maximum: 1, exclusiveMaximum: true}
    - {x-kubernetes-validations: [{rule: self * 2.0 < 2.0}]}
- schema: {type: boolean}
  values: [true, false]
  constraints:
    - {enum: [true]}
- schema: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}]}
  values: [1, 0, "1", 50%]
  constraints:
    - {pattern: "%$"}
    - {minimum: 1}
    - {x-kubernetes-validations: [{rule: "type(self) == int || self == '1'"}]}
- schema: {x-kubernetes-preserve-unknown-fields: true}
  values: [1, a, [1], [{other: 1}], {other: 1}, {other: {a: [], b: 1}}]
- schema: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
  values:
    - {apiVersion: v1, kind: A}
    - {apiVersion: v1, kind: A, metadata: {name: a, labels: {a: b}, finalizers: [a.example/a]}, spec: {a: 1}}
    - {apiVersion: v1, kind: B, metadata: {name: b, labels: {b: b}, other: 1}}
    - {kind: A}
  constraints:
    - {x-kubernetes-validations: [{rule: "self.kind == 'A' && has(self.metadata)"}]}
- schema: {type: object, properties: {a: $, b: $}}
  variants:
    - {x-kubernetes-map-type: atomic}
    - {x-kubernetes-preserve-unknown-fields: true}
  constraints:
    - {required: [a]}
    - {minProperties: 1}
    - {maxProperties: 1}
    - {oneOf: [{required: [a]}, {required: [b]}]}
    - {allOf: [{required: [b]}]}
    - {not: {required: [a, b]}}
    - {x-kubernetes-validations: [{rule: "has(self.a) == has(self.b)", fieldPath: .b}]}
    - {x-kubernetes-validations: [{rule: "!has(oldSelf.a) || has(self.a)"}]}
- schema: {type: object, properties: {a: {x-kubernetes-preserve-unknown-fields: true}}}
- schema: {type: object, additionalProperties: $}
  variants:
    - {x-kubernetes-map-type: atomic}
  constraints:
    - {maxProperties: 2}
    - {required: [a]}
    - {maxProperties: 3, x-kubernetes-validations: [{rule: "oldSelf.all(k, k in self)"}]}
    - {x-kubernetes-validations: [{rule: "'a' in self"}]}
- schema: {type: array, items: $}
  constraints: &lists
    - {minItems: 1}
    - {maxItems: 2}
    - {maxItems: 3, x-kubernetes-validations: [{rule: "oldSelf.all(x, x in self)"}]}
    - {x-kubernetes-validations: [{rule: size(self) != 1}]}
- schema: {type: array, x-kubernetes-list-type: set, items: {type: string, maxLength: 3}}
  constraints: *lists
- schema:
    type: array
    x-kubernetes-list-type: map
    x-kubernetes-list-map-keys: [name]
    items: {type: object, required: [name], properties: {name: {type: string}, port: {type: integer, default: 1}, a: $}}
  variants:
    - {x-kubernetes-list-map-keys: [name, port]}
  constraints:
    - {maxItems: 2}
    - {maxItems: 3, x-kubernetes-validations: [{rule: size(oldSelf + self) == size(self)}]}
    - {maxItems: 3, x-kubernetes-validations: [{rule: "self.exists(x, x.port == 1)"}]}
