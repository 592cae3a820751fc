//! The signatures (overloads) of CEL's standard functions and Kubernetes' libraries, for the type
//! checker.

use std::collections::HashMap;

use kontiki_cost::Lazy;

use crate::authorization;
use crate::types::Type;

/// One overload of a function. Type variables are numbered from 0.
#[derive(Debug)]
pub(crate) struct Signature {
    /// cel-go's overload id, on which costs depend.
    pub(crate) id: String,
    pub(crate) is_member: bool,
    /// The argument types. For a member function the first is the receiver.
    pub(crate) args: Vec<Type>,
    pub(crate) result: Type,
    pub(crate) type_variable_count: u32,
}

/// The signatures of a function, or `None` if there is no such function.
pub(crate) fn signatures(function: &str) -> Option<&'static [Signature]> {
    FUNCTIONS.get(function).map(Vec::as_slice)
}

static FUNCTIONS: Lazy<HashMap<String, Vec<Signature>>> = Lazy::new(|| {
    let mut functions: HashMap<String, Vec<Signature>> = HashMap::new();
    let mut add = |line: &str| {
        let (name, signature) = parse(line);
        functions.entry(name).or_default().push(signature);
    };
    for line in SIGNATURE_TABLE.lines().filter(|l| !l.is_empty()) {
        add(line);
    }
    for (function, name) in [
        ("_<_", "less"),
        ("_<=_", "less_equals"),
        ("_>_", "greater"),
        ("_>=_", "greater_equals"),
    ] {
        for of in COMPARABLE {
            add(&format!("{name}_{of} F {function} {of},{of} bool"));
        }
        for (a, b) in NUMBER_PAIRS {
            add(&format!("{name}_{a}_{b} F {function} {a},{b} bool"));
        }
    }
    for of in COMPARABLE {
        add(&format!("list_is_sorted M isSorted list<{of}> bool"));
        add(&format!("list_max M max list<{of}> {of}"));
        add(&format!("list_min M min list<{of}> {of}"));
        add(&format!("list_sort M sort list<{of}> list<{of}>"));
        let keys = format!("list<A>,list<{of}>");
        add(&format!(
            "list_sort_by M @sortByAssociatedKeys {keys} list<A>"
        ));
    }
    for of in ["int", "uint", "double", "duration"] {
        add(&format!("list_sum M sum list<{of}> {of}"));
    }
    for part in TIMESTAMP_PARTS {
        add(&format!("timestamp_part M {part} timestamp int"));
        add(&format!("timestamp_part_tz M {part} timestamp,string int"));
    }
    for part in ["getHours", "getMinutes", "getSeconds", "getMilliseconds"] {
        add(&format!("duration_part M {part} duration int"));
    }
    for format in crate::opaque::format::NAMES {
        add(&format!("format_constant F format.{format} - format"));
    }
    functions
});

const COMPARABLE: [&str; 8] = [
    "int",
    "uint",
    "double",
    "bool",
    "duration",
    "timestamp",
    "string",
    "bytes",
];

const NUMBER_PAIRS: [(&str, &str); 6] = [
    ("int", "double"),
    ("int", "uint"),
    ("uint", "double"),
    ("uint", "int"),
    ("double", "int"),
    ("double", "uint"),
];

const TIMESTAMP_PARTS: [&str; 10] = [
    "getFullYear",
    "getMonth",
    "getDayOfYear",
    "getDayOfMonth",
    "getDate",
    "getDayOfWeek",
    "getHours",
    "getMinutes",
    "getSeconds",
    "getMilliseconds",
];

/// One overload per line: id, `M` (member) or `F` (free function), name, arguments (`-` for none),
/// result. `A` and `B` are type variables.
const SIGNATURE_TABLE: &str = "
conditional F _?_:_ bool,A,A A
logical_and F _&&_ bool,bool bool
logical_or F _||_ bool,bool bool
logical_not F !_ bool bool
not_strictly_false F @not_strictly_false bool bool
equals F _==_ A,A bool
not_equals F _!=_ A,A bool
add_bytes F _+_ bytes,bytes bytes
add_double F _+_ double,double double
add_duration_duration F _+_ duration,duration duration
add_duration_timestamp F _+_ duration,timestamp timestamp
add_timestamp_duration F _+_ timestamp,duration timestamp
add_int64 F _+_ int,int int
add_list F _+_ list<A>,list<A> list<A>
add_string F _+_ string,string string
add_uint64 F _+_ uint,uint uint
divide_double F _/_ double,double double
divide_int64 F _/_ int,int int
divide_uint64 F _/_ uint,uint uint
modulo_int64 F _%_ int,int int
modulo_uint64 F _%_ uint,uint uint
multiply_double F _*_ double,double double
multiply_int64 F _*_ int,int int
multiply_uint64 F _*_ uint,uint uint
negate_double F -_ double double
negate_int64 F -_ int int
subtract_double F _-_ double,double double
subtract_duration_duration F _-_ duration,duration duration
subtract_int64 F _-_ int,int int
subtract_timestamp_duration F _-_ timestamp,duration timestamp
subtract_timestamp_timestamp F _-_ timestamp,timestamp duration
subtract_uint64 F _-_ uint,uint uint
index_list F _[_] list<A>,int A
index_map F _[_] map<A,B>,A B
optional_list_index_int F _[_] optional<list<A>>,int optional<A>
optional_map_index_value F _[_] optional<map<A,B>>,A optional<B>
list_optindex_optional_int F _[?_] list<A>,int optional<A>
optional_list_optindex_optional_int F _[?_] optional<list<A>>,int optional<A>
map_optindex_optional_value F _[?_] map<A,B>,A optional<B>
optional_map_optindex_optional_value F _[?_] optional<map<A,B>>,A optional<B>
in_list F @in A,list<A> bool
in_map F @in A,map<A,B> bool
size_bytes F size bytes int
bytes_size M size bytes int
size_list F size list<A> int
list_size M size list<A> int
size_map F size map<A,B> int
map_size M size map<A,B> int
size_string F size string int
string_size M size string int
type F type A type<A>
to_dyn F dyn A dyn
bool_to_bool F bool bool bool
string_to_bool F bool string bool
bytes_to_bytes F bytes bytes bytes
string_to_bytes F bytes string bytes
double_to_double F double double double
int64_to_double F double int double
string_to_double F double string double
uint64_to_double F double uint double
duration_to_duration F duration duration duration
int64_to_duration F duration int duration
string_to_duration F duration string duration
int64_to_int64 F int int int
double_to_int64 F int double int
duration_to_int64 F int duration int
string_to_int64 F int string int
timestamp_to_int64 F int timestamp int
uint64_to_int64 F int uint int
string_to_string F string string string
bool_to_string F string bool string
bytes_to_string F string bytes string
double_to_string F string double string
duration_to_string F string duration string
int64_to_string F string int string
timestamp_to_string F string timestamp string
uint64_to_string F string uint string
ip_to_string F string net.IP string
cidr_to_string F string net.CIDR string
timestamp_to_timestamp F timestamp timestamp timestamp
int64_to_timestamp F timestamp int timestamp
string_to_timestamp F timestamp string timestamp
uint64_to_uint64 F uint uint uint
double_to_uint64 F uint double uint
int64_to_uint64 F uint int uint
string_to_uint64 F uint string uint
contains_string M contains string,string bool
ends_with_string M endsWith string,string bool
starts_with_string M startsWith string,string bool
matches F matches string,string bool
matches_string M matches string,string bool
string_char_at_int M charAt string,int string
string_index_of_string M indexOf string,string int
string_index_of_string_int M indexOf string,string,int int
list_a_index_of_int M indexOf list<A>,A int
string_last_index_of_string M lastIndexOf string,string int
string_last_index_of_string_int M lastIndexOf string,string,int int
list_a_last_index_of_int M lastIndexOf list<A>,A int
string_lower_ascii M lowerAscii string string
string_upper_ascii M upperAscii string string
string_replace_string_string M replace string,string,string string
string_replace_string_string_int M replace string,string,string,int string
string_split_string M split string,string list<string>
string_split_string_int M split string,string,int list<string>
string_substring_int M substring string,int string
string_substring_int_int M substring string,int,int string
string_trim M trim string string
string_format M format string,list<dyn> string
strings_quote F strings.quote string string
string_jsonpatch_escapeKey_string F jsonpatch.escapeKey string string
list_join M join list<string> string
list_join_string M join list<string>,string string
string_find_string M find string,string string
string_find_all_string M findAll string,string list<string>
string_find_all_string_int M findAll string,string,int list<string>
list_slice M slice list<A>,int,int list<A>
list_flatten M flatten list<list<A>> list<A>
list_flatten_int M flatten list<dyn>,int list<dyn>
lists_range F lists.range int list<int>
list_reverse M reverse list<A> list<A>
list_distinct M distinct list<A> list<A>
list_first M first list<A> optional<A>
list_last M last list<A> optional<A>
list_sets_contains_list F sets.contains list<A>,list<A> bool
list_sets_equivalent_list F sets.equivalent list<A>,list<A> bool
list_sets_intersects_list F sets.intersects list<A>,list<A> bool
map_insert_key_value F cel.@mapInsert map<A,B>,A,B map<A,B>
map_insert_map F cel.@mapInsert map<A,B>,map<A,B> map<A,B>
optional_of F optional.of A optional<A>
optional_ofNonZeroValue F optional.ofNonZeroValue A optional<A>
optional_none F optional.none - optional<A>
optional_value M value optional<A> A
optional_hasValue M hasValue optional<A> bool
optional_or_optional M or optional<A>,optional<A> optional<A>
optional_orValue_value M orValue optional<A>,A A
optional_unwrap F optional.unwrap list<optional<A>> list<A>
optional_unwrapOpt M unwrapOpt list<optional<A>> list<A>
string_to_url F url string url
is_url_string F isURL string bool
url_get_scheme M getScheme url string
url_get_host M getHost url string
url_get_hostname M getHostname url string
url_get_port M getPort url string
url_get_escaped_path M getEscapedPath url string
url_get_query M getQuery url map<string,list<string>>
string_to_quantity F quantity string quantity
is_quantity_string F isQuantity string bool
quantity_sign F sign quantity int
quantity_sign_member M sign quantity int
quantity_is_greater_than M isGreaterThan quantity,quantity bool
quantity_is_less_than M isLessThan quantity,quantity bool
quantity_compare_to M compareTo quantity,quantity int
quantity_get_float M asApproximateFloat quantity double
quantity_get_int M asInteger quantity int
quantity_is_integer M isInteger quantity bool
quantity_add M add quantity,quantity quantity
quantity_add_int M add quantity,int quantity
quantity_sub M sub quantity,quantity quantity
quantity_sub_int M sub quantity,int quantity
string_to_ip F ip string net.IP
is_ip F isIP string bool
ip_is_canonical F ip.isCanonical string bool
ip_family M family net.IP int
ip_is_unspecified M isUnspecified net.IP bool
ip_is_loopback M isLoopback net.IP bool
ip_is_link_local_multicast M isLinkLocalMulticast net.IP bool
ip_is_link_local_unicast M isLinkLocalUnicast net.IP bool
ip_is_global_unicast M isGlobalUnicast net.IP bool
string_to_cidr F cidr string net.CIDR
is_cidr F isCIDR string bool
cidr_contains_ip_string M containsIP net.CIDR,string bool
cidr_contains_ip_ip M containsIP net.CIDR,net.IP bool
cidr_contains_cidr_string M containsCIDR net.CIDR,string bool
cidr_contains_cidr M containsCIDR net.CIDR,net.CIDR bool
cidr_ip M ip net.CIDR net.IP
cidr_prefix_length M prefixLength net.CIDR int
cidr_masked M masked net.CIDR net.CIDR
string_to_semver F semver string semver
string_bool_to_semver F semver string,bool semver
is_semver_string F isSemver string bool
is_semver_string_bool F isSemver string,bool bool
semver_is_greater_than M isGreaterThan semver,semver bool
semver_is_less_than M isLessThan semver,semver bool
semver_compare_to M compareTo semver,semver int
semver_major M major semver int
semver_minor M minor semver int
semver_patch M patch semver int
authorizer_path M path authorizer,string path-check
authorizer_group M group authorizer,string group-check
authorizer_serviceaccount M serviceAccount authorizer,string,string authorizer
groupcheck_resource M resource group-check,string resource-check
resourcecheck_subresource M subresource resource-check,string resource-check
resourcecheck_namespace M namespace resource-check,string resource-check
resourcecheck_name M name resource-check,string resource-check
authorizer_fieldselector M fieldSelector resource-check,string resource-check
authorizer_labelselector M labelSelector resource-check,string resource-check
pathcheck_check M check path-check,string decision
resourcecheck_check M check resource-check,string decision
decision_errored M errored decision bool
decision_error M error decision string
decision_allowed M allowed decision bool
decision_reason M reason decision string
format-named F format.named string optional<format>
format-validate M validate format,string optional<list<string>>
";

fn parse(line: &str) -> (String, Signature) {
    let columns: Vec<&str> = line.split(' ').collect();
    let [id, member, name, args, result] = columns[..] else {
        panic!("a signature has five columns: {line}");
    };
    let mut variables = 0;
    let mut rest = args;
    let mut types = Vec::new();
    while rest != "-" && !rest.is_empty() {
        let (parsed, after) = parse_type(rest, &mut variables);
        types.push(parsed);
        rest = after.strip_prefix(',').unwrap_or(after);
    }
    let signature = Signature {
        id: id.to_owned(),
        is_member: member == "M",
        args: types,
        result: parse_type(result, &mut variables).0,
        type_variable_count: variables,
    };
    (name.to_owned(), signature)
}

/// Parses the type at the start of `text`, and returns it with the remaining text.
fn parse_type<'a>(text: &'a str, variables: &mut u32) -> (Type, &'a str) {
    let end = text.find(['<', '>', ',']).unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    if let Some(inner) = rest.strip_prefix('<') {
        let (first, rest) = parse_type(inner, variables);
        let (outer, rest) = match name {
            "list" => (Type::list(first), rest),
            "optional" => (Type::optional(first), rest),
            "type" => (Type::Type(first.into()), rest),
            _ => {
                let rest = rest.strip_prefix(',').unwrap_or(rest);
                let (second, rest) = parse_type(rest, variables);
                (Type::map(first, second), rest)
            }
        };
        return (outer, rest.strip_prefix('>').unwrap_or(rest));
    }
    let simple = match name {
        "A" | "B" => {
            let variable = u32::from(name == "B");
            *variables = (*variables).max(variable + 1);
            Type::Variable(variable)
        }
        "dyn" => Type::Dyn,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "duration" => Type::Duration,
        "timestamp" => Type::Timestamp,
        "net.IP" => Type::Opaque("net.IP"),
        "net.CIDR" => Type::Opaque("net.CIDR"),
        "url" => Type::Opaque("kubernetes.URL"),
        "quantity" => Type::Opaque("kubernetes.Quantity"),
        "semver" => Type::Opaque("kubernetes.Semver"),
        "format" => Type::Opaque("kubernetes.NamedFormat"),
        "authorizer" => Type::Opaque(authorization::AUTHORIZER),
        "path-check" => Type::Opaque(authorization::PATH_CHECK),
        "group-check" => Type::Opaque(authorization::GROUP_CHECK),
        "resource-check" => Type::Opaque(authorization::RESOURCE_CHECK),
        "decision" => Type::Opaque(authorization::DECISION),
        _ => panic!("no such type: {name}"),
    };
    (simple, rest)
}
