//! Seed inputs for the import's property tests and fuzzing.

/// Files that are each valid in some format.
pub(crate) fn sample_files() -> Vec<Vec<u8>> {
    let files: [&[u8]; 12] = [
        b"key\tvalue",
        br#"{"key":"a","value":"b"}"#,
        br#"{"key":"/w==","value":"","b64":true}"#,
        br#"{"value":"\u00e4\\\n","key":"\ud83d\ude00"}"#,
        b"\tv\xffalue\t\r",
        b"key,value\ntown,\"Oslo, \"\"N\"\"\"\n",
        b"sep=;\r\nvalue;key\r\n'=1;\"a\r\nb\"\r\n",
        b"\xef\xbb\xbftown\tOslo\r\nrate\t\"1\t2\"\r\n",
        b"\xff\xfek\0\t\0v\0\r\0\n\0",
        b"\xfe\xff\0k\0,\0v\0\n",
        b"Report,\n\n# remark\nkey,value,x\ntown, \"a, b\",\n",
        b"one\rtwo\rthree",
    ];
    files.map(<[u8]>::to_vec).into()
}
