//! The errors with which commands fail. Every server derives the same error from the same state. An error
//! becomes part of the replicated state when a session stores it, and is stored by its code, never by its
//! text.

use std::fmt;

/// Why a command changed nothing. Displays as the error reply, which begins with its class, such as `ERR` or
/// `WRONGTYPE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandError {
    /// An error that always has the same text.
    Plain(ErrorText),
    /// The key is too long.
    KeyTooLarge {
        /// The size of the key in bytes.
        bytes: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The value is too long, or would become so.
    ValueTooLarge {
        /// The size of the value in bytes.
        bytes: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// A collection would become too large for the format level.
    CollectionTooLarge {
        /// The size of the collection in bytes.
        bytes: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The command has exceeded its budget with a range of a collection.
    TooManyItems {
        /// The number of items in the range.
        items: u64,
        /// A number of these items that fits into the budget.
        fitting: u64,
    },
    /// A transaction has exceeded its budget after its first command.
    TooManyCommands {
        /// The number of its commands.
        commands: u64,
        /// The number of commands that have run within the budget, before they were undone.
        fitting: u64,
    },
    /// The text of a script is too long.
    ScriptTooLarge {
        /// The size of the script in bytes.
        bytes: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The loaded scripts would need too much memory.
    TooManyScripts {
        /// The size of all loaded scripts in bytes.
        bytes: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The TTL is not positive, or too long for a 64-bit time.
    InvalidExpireTime {
        /// The number of the command.
        command: u16,
    },
    /// The number of arguments is wrong.
    ArgumentCount {
        /// The number of the command.
        command: u16,
    },
    /// The command needs at least one key besides its destination.
    NoKeys {
        /// The number of the command.
        command: u16,
    },
    /// The reader of a change feed has asked for changes that this server no longer remembers.
    ChangesLost {
        /// The first part of the id of the latest change.
        ms: u64,
        /// The second part of the id of the latest change.
        seq: u64,
    },
    /// The longitude or the latitude is out of range.
    InvalidPlace {
        /// The longitude, as the bits of an `f64`.
        longitude: u64,
        /// The latitude, as the bits of an `f64`.
        latitude: u64,
    },
    /// A `RESTORE` payload comes from a server that is too new.
    DumpVersion {
        /// The version of its format.
        version: u64,
    },
    /// A geospatial search has no center (`FROMMEMBER` or `FROMLONLAT`).
    NoCenter {
        /// The number of the command.
        command: u16,
    },
    /// A geospatial search has no area (`BYRADIUS` or `BYBOX`).
    NoArea {
        /// The number of the command.
        command: u16,
    },
    /// In a sharded cluster, another group has the key.
    OtherGroup {
        /// The number of that group.
        group: u8,
    },
    /// The data uses more memory than allowed.
    OutOfMemory {
        /// The memory in use, in bytes.
        used: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// A search would have to read too many keys that its index does not have yet.
    IndexNotBuilt {
        /// How far the build has come.
        percent: u64,
    },
    /// The settings of the databases do not have the version that a change names.
    OtherVersion {
        /// The version that they have.
        version: u64,
    },
    /// A database uses more memory than its own limit allows.
    DatabaseFull {
        /// The number of the database.
        database: u8,
        /// The part of its limit that applies in this group, in bytes.
        limit: u64,
    },
}

macro_rules! error_texts {
    ($($code:literal $name:ident $text:literal)*) => {
        /// The errors that always have the same text. If Redis has the same error, the text is that of Redis.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        #[allow(missing_docs, reason = "each text explains its error")]
        pub enum ErrorText { $($name = $code),* }

        impl ErrorText {
            /// The text, which begins with the class of the error.
            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text),* }
            }

            fn decode(code: u8) -> Option<Self> {
                match code { $($code => Some(Self::$name),)* _ => None }
            }
        }
    };
}

// The codes are part of the snapshot format. Never change a code, and never reuse a code.
error_texts! {
    20 Syntax "ERR syntax error"
    21 NotAnInteger "ERR value is not an integer or out of range"
    22 NotAFloat "ERR value is not a valid float"
    23 WrongType "WRONGTYPE Operation against a key holding the wrong kind of value"
    24 NoSuchKey "ERR no such key"
    25 SameObject "ERR source and destination objects are the same"
    26 IncrementOverflow "ERR increment or decrement would overflow"
    27 DecrementOverflow "ERR decrement would overflow"
    28 FloatOutOfRange "ERR increment would produce NaN or Infinity"
    29 OffsetOutOfRange "ERR offset is out of range"
    30 DatabaseOutOfRange "ERR DB index is out of range"
    31 BitOffset "ERR bit offset is not an integer or out of range"
    32 BitValue "ERR bit is not an integer or out of range"
    33 BitArgument "ERR The bit argument must be 1 or 0."
    34 BitFieldType "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
    35 BitFieldOverflow "ERR Invalid OVERFLOW type specified"
    36 BitOpNot "ERR BITOP NOT must be called with a single source key."
    37 ExpireOptions "ERR NX and XX, GT or LT options at the same time are not compatible"
    38 ExpireComparison "ERR GT and LT options at the same time are not compatible"
    40 InvalidCursor "ERR invalid cursor"
    41 TooMuchWork "ERR this command or transaction would keep the servers busy for too long; nothing was changed. Send the work in smaller parts, with fewer keys, items or bytes in each"
    191 TooManyPending "ERR the pending entries of this group would keep the servers busy for too long; nothing was changed. First remove them in parts: list them with XPENDING, and confirm them with XACK"
    192 TrimTooLong "ERR this trimming would keep the servers busy for too long; nothing was changed. Trim with ~, which removes at most 10000 entries in one call, or fewer with LIMIT"
    42 ReplyNotStored "ERR the command ran, but its reply was too large to store for a repeat"
    45 ReadOnlyBitField "ERR BITFIELD_RO only supports the GET subcommand"
    46 LcsOptions "ERR If you want both the length and indexes, please just use IDX."
    47 InvalidDatabase "ERR invalid first DB index"
    48 InvalidSecondDatabase "ERR invalid second DB index"
    49 UnknownCommand "ERR unknown command"
    50 UnsupportedOption "ERR Unsupported option"
    51 NotTracked "ERR access times are tracked only with an LRU maxmemory-policy"
    52 NoFrequencies "ERR An LFU maxmemory policy is not selected, access frequency not tracked."
    53 HashNotAnInteger "ERR hash value is not an integer"
    54 HashNotAFloat "ERR hash value is not a float"
    55 NotPositive "ERR value is out of range, must be positive"
    56 NotANumber "ERR resulting score is not a number (NaN)"
    57 ScoreNotAFloat "ERR min or max is not a float"
    58 InvalidLexRange "ERR min or max not valid string range item"
    59 IndexOutOfRange "ERR index out of range"
    60 InvalidNumberOfKeys "ERR numkeys should be greater than 0"
    62 TooManyKeys "ERR Number of keys can't be greater than number of args"
    63 LimitIsNegative "ERR LIMIT can't be negative"
    64 CountNotPositive "ERR count should be greater than 0"
    65 WeightNotAFloat "ERR weight value is not a float"
    66 RankIsZero "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list"
    67 CountIsNegative "ERR COUNT can't be negative"
    68 MaxLenIsNegative "ERR MAXLEN can't be negative"
    69 ZaddXxAndNx "ERR XX and NX options at the same time are not compatible"
    70 ZaddOptions "ERR GT, LT, and/or NX options at the same time are not compatible"
    71 ZaddIncr "ERR INCR option supports a single increment-element pair"
    72 LimitWithoutRange "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
    73 LexWithScores "ERR syntax error, WITHSCORES not supported in combination with BYLEX"
    74 InvalidTimeout "ERR timeout is not a float or out of range"
    75 TimeoutIsNegative "ERR timeout is negative"
    76 NegativeKeyCount "ERR Number of keys can't be negative"
    77 NoScript "NOSCRIPT No matching script. Please use EVAL."
    81 KeyCount "ERR Bad number of keys provided"
    82 DiskFull "OOM disk full: free some space, or delete some data; this command was not executed"
    83 InvalidStreamId "ERR Invalid stream ID specified as stream command argument"
    84 StreamIdIsZero "ERR The ID specified in XADD must be greater than 0-0"
    85 StreamIdTooSmall "ERR The ID specified in XADD is equal or smaller than the target stream top item"
    86 StreamExhausted "ERR The stream has exhausted the last possible ID, unable to add more items"
    87 MaxLenArgument "ERR The MAXLEN argument must be >= 0."
    88 LimitArgument "ERR The LIMIT argument must be >= 0."
    89 TrimOptions "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
    90 LimitWithoutTrim "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
    91 LimitWithoutTilde "ERR syntax error, LIMIT cannot be used without the special ~ option"
    92 TrimWithoutStrategy "ERR syntax error, XTRIM must be called with a trimming strategy"
    93 InvalidIntervalStart "ERR invalid start ID for the interval"
    94 InvalidIntervalEnd "ERR invalid end ID for the interval"
    95 UnbalancedStreams "ERR Unbalanced list of streams: for each stream key an ID, '+', '$' or '>' must be specified."
    96 TimeoutNotAnInteger "ERR timeout is not an integer or out of range"
    97 GroupOfXread "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead."
    98 NoackOfXread "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead."
    99 IdOfXread "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
    100 XreadgroupWithoutGroup "ERR Missing GROUP option for XREADGROUP"
    101 IdOfXreadgroup "ERR The $ ID is meaningless in the context of XREADGROUP: use the > ID to get new messages, or a proper ID to read the history of this consumer"
    102 XgroupWithoutKey "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically."
    103 GroupExists "BUSYGROUP Consumer Group name already exists"
    104 EntriesReadIsNegative "ERR value for ENTRIESREAD must be positive or -1"
    105 EntriesAddedIsNegative "ERR entries_added must be positive"
    106 SetIdBelowGivenDeleted "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id"
    107 SetIdBelowTop "ERR The ID specified in XSETID is smaller than the target stream top item"
    108 EntriesAddedBelowLength "ERR The entries_added specified in XSETID is smaller than the target stream length"
    109 IdleOfXclaim "ERR Invalid min-idle-time argument for XCLAIM"
    110 IdleOptionOfXclaim "ERR Invalid IDLE option argument for XCLAIM"
    111 TimeOfXclaim "ERR Invalid TIME option argument for XCLAIM"
    112 RetryCountOfXclaim "ERR Invalid RETRYCOUNT option argument for XCLAIM"
    113 IdleOfXautoclaim "ERR Invalid min-idle-time argument for XAUTOCLAIM"
    114 CountOfXautoclaim "ERR COUNT must be > 0"
    115 SentTwice "ERR IDMP/IDMPAUTO specified multiple times"
    116 SentWithoutId "ERR IDMP requires a non-empty producer ID and a non-empty idempotent ID, IDMPAUTO a non-empty producer ID"
    117 SentWithOwnId "ERR IDMP/IDMPAUTO can be used only with auto-generated IDs"
    118 IdmpDuration "ERR IDMP-DURATION must be between 1 and 86400 seconds"
    119 IdmpMaxSize "ERR IDMP-MAXSIZE must be between 1 and 10000 entries"
    120 BusyKey "BUSYKEY Target key name already exists."
    121 InvalidTtl "ERR Invalid TTL value, must be >= 0"
    122 DumpFooter "ERR DUMP payload version or checksum are wrong"
    123 DumpContent "ERR Bad data format"
    124 InvalidIdletime "ERR Invalid IDLETIME value, must be >= 0"
    125 InvalidFrequency "ERR Invalid FREQ value, must be >= 0 and <= 255"
    126 SortNotAFloat "ERR One or more scores can't be converted into double"
    127 NotHyperLogLog "WRONGTYPE Key is not a valid HyperLogLog string value."
    128 DamagedHyperLogLog "INVALIDOBJ Corrupted HLL object detected"
    129 InvalidUnit "ERR unsupported unit provided. please use M, KM, FT, MI"
    130 NoSuchPlace "ERR could not decode requested zset member"
    131 RadiusNotAFloat "ERR need numeric radius"
    132 RadiusIsNegative "ERR radius cannot be negative"
    133 WidthNotAFloat "ERR need numeric width"
    134 HeightNotAFloat "ERR need numeric height"
    135 BoxIsNegative "ERR height or width cannot be negative"
    136 AnyWithoutCount "ERR the ANY argument requires COUNT argument"
    137 GeosearchstoreOptions "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
    138 GeoradiusOptions "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
    139 FeedInLog "ERR changes cannot be read in scripts, and not in transactions that write: read them with a separate XREAD"
    140 FieldsMissing "ERR Mandatory argument FIELDS is missing or not at the right position"
    141 FieldCountNotPositive "ERR Parameter `numFields` should be greater than 0"
    142 FieldCountWrong "ERR The `numfields` parameter must match the number of arguments"
    143 ExpireTimeIsNegative "ERR invalid expire time, must be >= 0"
    144 InvalidFieldExpireTime "ERR invalid expire time"
    148 UnknownArgument "ERR unknown argument"
    149 InvalidNumberOfFields "ERR invalid number of fields"
    150 FieldsTwice "ERR FIELDS keyword specified multiple times"
    151 ExpireTimeMissing "ERR missing expire time"
    152 FxxAndFnx "ERR Only one of FXX or FNX arguments can be specified"
    153 SeveralTtlsToSet "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"
    154 SeveralTtls "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified"
    155 InvalidNumkeys "ERR invalid numkeys value"
    156 PairCount "ERR wrong number of key-value pairs"
    157 PlaceOutOfRange "ERR invalid longitude,latitude pair: longitudes go from -180 to 180, latitudes from -85.05112878 to 85.05112878"
    233 BadErrorRate "ERR bad error rate"
    234 ErrorRateOutOfRange "ERR (0 < error rate range < 1) "
    236 BadCapacity "ERR bad capacity"
    237 CapacityNotPositive "ERR (capacity should be larger than 0)"
    238 NoExpansion "ERR no expansion"
    239 BadExpansion "ERR bad expansion"
    241 ExpansionOutOfRange "ERR expansion must be in the range [0, 32768]"
    242 NonscalingExpands "ERR Nonscaling filters cannot expand"
    243 FilterExists "ERR item exists"
    244 NoSuchFilter "ERR not found"
    245 FilterIsFull "ERR non scaling filter is full"
    246 FilterTooLarge "ERR the Bloom filter would exceed the limit of a string (512 MiB by default), or its error rate would be 0. Spread the items over several filters"
    247 UnknownFilterField "ERR Invalid information value"
    248 IteratorNotNumeric "ERR Second argument must be numeric"
    249 BadFilterData "ERR received bad data"
    250 ChunkOutsideFilter "ERR invalid offset - no link found"
    251 ChunkTooLarge "ERR invalid chunk - Too big for current filter"
    201 DigestLength "ERR must be exactly 16 hexadecimal characters"
    202 ComparedKeyIsNoString "ERR Key should be of string type if conditions are specified"
    203 InvalidComparison "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"
    204 IdCountNotPositive "ERR Number of IDs must be a positive integer"
    205 IdCountWrong "ERR The `numids` parameter must match the number of arguments"
    206 IdsMissing "ERR IDS option is required"
    207 ModeOfXnack "ERR mode must be SILENT, FAIL, or FATAL"
    208 IdCountOfXnack "ERR numids must be a positive integer"
    209 IdsOfXnack "ERR number of IDs doesn't match numids"
    210 RetryCountOfXnack "ERR Invalid RETRYCOUNT value, must be >= 0"
    211 XnackWithoutIds "ERR syntax error, expected IDS keyword"
    212 ClaimOfXread "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead."
    213 IdleTimeNotAnInteger "ERR min-idle-time is not an integer or out of range"
    214 IdleTimeIsNegative "ERR min-idle-time must be a positive integer"
    215 IncrementNotAnInteger "ERR Increment is not an integer or out of range"
    216 IncrementNotAFloat "ERR Increment is not a valid float"
    217 IncrementIsInfinite "ERR BYFLOAT increment cannot be Infinity"
    218 LowerBoundNotAnInteger "ERR LBOUND is not an integer or out of range"
    219 LowerBoundNotAFloat "ERR LBOUND is not a valid float"
    220 UpperBoundNotAnInteger "ERR UBOUND is not an integer or out of range"
    221 UpperBoundNotAFloat "ERR UBOUND is not a valid float"
    222 BoundsAreReversed "ERR LBOUND can't be greater than UBOUND"
    223 EnxWithoutTtl "ERR ENX flag requires an expiration"
    224 AppliedIncrementOverflow "ERR applied increment would overflow"
    225 DecimalTooLarge "ERR INCREX BYFLOAT computes only with numbers between -1e21 and 1e21; nothing was changed. Use INCRBYFLOAT for larger numbers"
    147 NeedsData "ERR the arguments are right, but there is no data"
    231 Imported "READONLY a move between this cluster and another server keeps this database closed: see `quorate import SOURCE --status`"
    232 CrossSlot "CROSSSLOT Keys in request don't hash to the same slot; nothing was changed. Give them the same {tag}, or keep them in one of the databases 1 to 15"
    240 ScriptSeesOneGroup "CROSSSLOT a script runs in one group, so KEYS, SCAN, RANDOMKEY, DBSIZE, FLUSHDB or FLUSHALL would miss the keys of the others; nothing was changed. Send that command outside of the script. Except for FLUSHALL, you can also give the script a key with the {tag} of its keys, or keep them in one of the databases 1 to 15"
    160 SearchInLog "ERR indexes cannot be read in a transaction or script that may write, or with ONCE: send this command separately, or use EVAL_RO"
    161 IndexInSpreadDatabase "ERR database 0 is spread over the groups, so it cannot have search indexes. Use one of the databases 1 to 15, which are whole"
    162 IndexNotPermitted "NOPERM this user lacks the permission for some keys of this index: a rule such as ~prefix* must cover each of its prefixes"
    163 SearchTooLong "ERR this search would need too much time or memory, and Quorate returns no partial results. Add a condition on a TAG or NUMERIC field that fewer documents match, or lower the LIMIT"
    164 TooManyDocuments "ERR deleting all documents of this index would keep the servers busy for too long; nothing was changed. Drop the index without DD, and delete its keys in parts"
    186 OtherLimits "ERR these databases have different memory limits or eviction policies, which would not move with their keys. Give both the same settings first"
    187 InvalidMemory "ERR the limit must be a number of bytes, with an optional unit such as mb or gb"
    188 InvalidPolicy "ERR unknown policy: write noeviction, allkeys-lru, allkeys-lfu, allkeys-random, volatile-lru, volatile-lfu, volatile-random, volatile-ttl or default"
    235 ReplyTooLarge "ERR the reply would have more than 31 MiB, which a session cannot store for a retry; nothing was changed. Ask for fewer elements, or read the value with a separate command"
    230 Skipped "ERR not executed: this command has ended or blocked the servers that tried to run it, so all of them skip it"
    146 SetIdBelowDeleted "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"
    145 NumberOfFields "ERR Number of fields must be a positive integer"
    166 RepliesOfUser "OOM the sessions of this user store more replies than its share of the memory allows; nothing was changed. Close its idle connections, or ask for smaller replies"
    167 ScriptsOfUser "ERR the scripts and libraries of this user would take more than half of the room that the other users leave, which is the limit if a database has a memory limit. Remove some with SCRIPT FLUSH or FUNCTION DELETE"
    78 ScriptFlush "ERR SCRIPT FLUSH only support SYNC|ASYNC option"
    79 ScriptSteps "ERR the script takes too many steps, with those of its commands; nothing was changed. Do the work in several calls"
    80 ScriptBytes "ERR the script needs more than 64 MiB of memory; nothing was changed. Do the work in several calls"
}

const KEY_TOO_LARGE: u8 = 5;
const VALUE_TOO_LARGE: u8 = 6;
const INVALID_EXPIRE_TIME: u8 = 7;
const OUT_OF_MEMORY: u8 = 8;
const ARGUMENT_COUNT: u8 = 9;
const COLLECTION_TOO_LARGE: u8 = 10;
const NO_KEYS: u8 = 11;
const SCRIPT_TOO_LARGE: u8 = 12;
const TOO_MANY_SCRIPTS: u8 = 13;
const CHANGES_LOST: u8 = 14;
const INVALID_PLACE: u8 = 15;
const NO_CENTER: u8 = 16;
const NO_AREA: u8 = 17;
const DUMP_VERSION: u8 = 18;
const OTHER_GROUP: u8 = 19;
const INDEX_NOT_BUILT: u8 = 165;
const DATABASE_FULL: u8 = 189;
const TOO_MANY_COMMANDS: u8 = 190;
const TOO_MANY_ITEMS: u8 = 200;
const OTHER_VERSION: u8 = 252;

impl CommandError {
    /// The code and numbers that represent the error in snapshots and in the digest of the state.
    pub fn encode(self) -> (u8, [u64; 2]) {
        match self {
            Self::Plain(text) => (text as u8, [0, 0]),
            Self::KeyTooLarge { bytes, limit } => (KEY_TOO_LARGE, [bytes, limit]),
            Self::ValueTooLarge { bytes, limit } => (VALUE_TOO_LARGE, [bytes, limit]),
            Self::CollectionTooLarge { bytes, limit } => (COLLECTION_TOO_LARGE, [bytes, limit]),
            Self::TooManyItems { items, fitting } => (TOO_MANY_ITEMS, [items, fitting]),
            Self::TooManyCommands { commands, fitting } => (TOO_MANY_COMMANDS, [commands, fitting]),
            Self::ScriptTooLarge { bytes, limit } => (SCRIPT_TOO_LARGE, [bytes, limit]),
            Self::TooManyScripts { bytes, limit } => (TOO_MANY_SCRIPTS, [bytes, limit]),
            Self::InvalidExpireTime { command } => (INVALID_EXPIRE_TIME, [command.into(), 0]),
            Self::NoKeys { command } => (NO_KEYS, [command.into(), 0]),
            Self::ArgumentCount { command } => (ARGUMENT_COUNT, [command.into(), 0]),
            Self::ChangesLost { ms, seq } => (CHANGES_LOST, [ms, seq]),
            Self::InvalidPlace { longitude, latitude } => (INVALID_PLACE, [longitude, latitude]),
            Self::NoCenter { command } => (NO_CENTER, [command.into(), 0]),
            Self::NoArea { command } => (NO_AREA, [command.into(), 0]),
            Self::DumpVersion { version } => (DUMP_VERSION, [version, 0]),
            Self::IndexNotBuilt { percent } => (INDEX_NOT_BUILT, [percent, 0]),
            Self::OtherVersion { version } => (OTHER_VERSION, [version, 0]),
            Self::OtherGroup { group } => (OTHER_GROUP, [group.into(), 0]),
            Self::OutOfMemory { used, limit } => (OUT_OF_MEMORY, [used, limit]),
            Self::DatabaseFull { database, limit } => (DATABASE_FULL, [database.into(), limit]),
        }
    }

    /// Whether this error aborts and undoes the whole transaction or script in which it happens.
    pub(crate) fn undoes(self) -> bool {
        use ErrorText::{CrossSlot, ScriptBytes, ScriptSeesOneGroup, ScriptSteps};
        matches!(
            self,
            Self::Plain(ScriptSteps | ScriptBytes | CrossSlot | ScriptSeesOneGroup)
                | Self::OtherGroup { .. }
                | Self::TooManyCommands { .. }
        ) || self.is_for_one_command()
    }

    /// Whether this error says that a command has exceeded the budget, and what that command can do instead.
    pub(crate) fn is_for_one_command(self) -> bool {
        use ErrorText::{SearchTooLong, TooManyDocuments, TooManyPending, TooMuchWork, TrimTooLong};
        matches!(
            self,
            Self::Plain(TooMuchWork | TooManyPending | TrimTooLong | SearchTooLong | TooManyDocuments)
                | Self::TooManyItems { .. }
                | Self::IndexNotBuilt { .. }
        )
    }

    /// Whether the command has not run because memory or a disk is full.
    pub fn lacks_room(self) -> bool {
        matches!(
            self,
            Self::OutOfMemory { .. }
                | Self::DatabaseFull { .. }
                | Self::Plain(ErrorText::DiskFull | ErrorText::RepliesOfUser)
        )
    }

    /// The inverse of [`CommandError::encode`].
    pub fn decode(code: u8, [first, limit]: [u64; 2]) -> Option<Self> {
        match code {
            KEY_TOO_LARGE => Some(Self::KeyTooLarge { bytes: first, limit }),
            VALUE_TOO_LARGE => Some(Self::ValueTooLarge { bytes: first, limit }),
            COLLECTION_TOO_LARGE => Some(Self::CollectionTooLarge { bytes: first, limit }),
            TOO_MANY_ITEMS => Some(Self::TooManyItems { items: first, fitting: limit }),
            TOO_MANY_COMMANDS => Some(Self::TooManyCommands { commands: first, fitting: limit }),
            SCRIPT_TOO_LARGE => Some(Self::ScriptTooLarge { bytes: first, limit }),
            TOO_MANY_SCRIPTS => Some(Self::TooManyScripts { bytes: first, limit }),
            INVALID_EXPIRE_TIME => {
                u16::try_from(first).ok().map(|command| Self::InvalidExpireTime { command })
            }
            NO_KEYS => u16::try_from(first).ok().map(|command| Self::NoKeys { command }),
            ARGUMENT_COUNT => u16::try_from(first).ok().map(|command| Self::ArgumentCount { command }),
            OUT_OF_MEMORY => Some(Self::OutOfMemory { used: first, limit }),
            DATABASE_FULL => u8::try_from(first).ok().map(|database| Self::DatabaseFull { database, limit }),
            CHANGES_LOST => Some(Self::ChangesLost { ms: first, seq: limit }),
            INVALID_PLACE => Some(Self::InvalidPlace { longitude: first, latitude: limit }),
            NO_CENTER => u16::try_from(first).ok().map(|command| Self::NoCenter { command }),
            INDEX_NOT_BUILT => Some(Self::IndexNotBuilt { percent: first }),
            OTHER_VERSION => Some(Self::OtherVersion { version: first }),
            DUMP_VERSION => Some(Self::DumpVersion { version: first }),
            NO_AREA => u16::try_from(first).ok().map(|command| Self::NoArea { command }),
            OTHER_GROUP => u8::try_from(first).ok().map(|group| Self::OtherGroup { group }),
            code => ErrorText::decode(code).map(Self::Plain),
        }
    }
}

impl From<ErrorText> for CommandError {
    fn from(text: ErrorText) -> Self {
        Self::Plain(text)
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(text) => f.write_str(text.text()),
            Self::OtherGroup { group } => write!(
                f,
                "WRONGGROUP the key belongs to group {group}; nothing was changed. Connect to a proxy of all groups, and name the keys of a script in KEYS"
            ),
            Self::KeyTooLarge { bytes, limit } => {
                write!(f, "ERR the key has {bytes} bytes, the limit is {limit}")
            }
            Self::ValueTooLarge { bytes, limit } => write!(
                f,
                "ERR string exceeds maximum allowed size (proto-max-bulk-len): {bytes} bytes, the limit is {limit}"
            ),
            Self::CollectionTooLarge { bytes, limit } => write!(
                f,
                "ERR the key would have {bytes} bytes, the limit for hashes, sets, sorted sets, lists and streams is {limit} \
                 until `quorate upgrade finish` has run"
            ),
            Self::TooManyItems { items, fitting } => write!(
                f,
                "ERR this command would keep the servers busy for too long with {items} items; nothing was changed. Take at most \
                 {fitting} items in one call. DEL removes a whole key of any size"
            ),
            Self::TooManyCommands { commands, fitting } => write!(
                f,
                "ERR this transaction would keep the servers busy for too long; nothing was changed. Only the first {fitting} of its {commands} commands fit: send smaller transactions, or a pipeline without MULTI"
            ),
            Self::ScriptTooLarge { bytes, limit } => write!(
                f,
                "ERR the script has {bytes} bytes, the limit is {limit}: pass data as arguments, not in the text"
            ),
            Self::TooManyScripts { bytes, limit } => write!(
                f,
                "ERR the loaded scripts would need {bytes} bytes, the limit is {limit}: pass values as arguments, so that one \
                 script serves for all, and forget old ones with SCRIPT FLUSH"
            ),
            Self::InvalidExpireTime { command } => {
                write!(f, "ERR invalid expire time in '{}' command", name_of(*command))
            }
            Self::NoKeys { command } => {
                write!(f, "ERR at least 1 input key is needed for '{}' command", name_of(*command))
            }
            Self::ArgumentCount { command } => {
                write!(f, "ERR wrong number of arguments for '{}' command", name_of(*command))
            }
            Self::ChangesLost { ms, seq } => write!(
                f,
                "CHANGESLOST this server does not know all changes after this position: read the keys again, and then what has \
                 changed since {ms}-{seq}"
            ),
            Self::InvalidPlace { longitude, latitude } => {
                let [longitude, latitude] = [longitude, latitude].map(|bits| f64::from_bits(*bits));
                write!(f, "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}")
            }
            Self::NoCenter { command } => {
                let name = name_of(*command);
                write!(f, "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
            }
            Self::DumpVersion { version } => write!(
                f,
                "ERR this value has a type of a newer Redis or Valkey (version {version} of the format), which is not known here"
            ),
            Self::NoArea { command } => write_no_area(f, *command),
            Self::IndexNotBuilt { percent } => write_unbuilt_index(f, *percent),
            Self::OtherVersion { version } => write_other_version(f, *version),
            Self::OutOfMemory { used, limit } => write_full_group(f, *used, *limit),
            Self::DatabaseFull { database, limit } => write_full_database(f, *database, *limit),
        }
    }
}

fn write_no_area(f: &mut fmt::Formatter<'_>, command: u16) -> fmt::Result {
    write!(f, "ERR exactly one of BYRADIUS and BYBOX can be specified for {}", name_of(command))
}

fn write_unbuilt_index(f: &mut fmt::Formatter<'_>, percent: u64) -> fmt::Result {
    write!(
        f,
        "ERR the index is {percent}% built, and Quorate returns no partial results. Search again when FT.INFO shows indexing 0; if the build makes no progress, it waits for free memory"
    )
}

fn write_other_version(f: &mut fmt::Formatter<'_>, version: u64) -> fmt::Result {
    write!(
        f,
        "ERR the settings of the databases have another version; nothing was changed. To change them anyway, use IFVERSION {version}"
    )
}

fn write_full_group(f: &mut fmt::Formatter<'_>, used: u64, limit: u64) -> fmt::Result {
    write!(
        f,
        "OOM command not allowed when used memory > 'maxmemory': {used} bytes are used, the limit is {limit}"
    )
}

fn write_full_database(f: &mut fmt::Formatter<'_>, database: u8, limit: u64) -> fmt::Result {
    write!(
        f,
        "OOM command not allowed when used memory > 'maxmemory': database {database} has reached its limit of {limit} bytes. Delete keys, or raise the limit: see `quorate databases set --help`"
    )
}

fn name_of(command: u16) -> &'static str {
    crate::commands::by_number(command).map_or("?", |spec| spec.name)
}

impl std::error::Error for CommandError {}
