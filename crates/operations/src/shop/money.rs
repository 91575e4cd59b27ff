//! Formats amounts of money for display.

use iso_currency::Currency;

/// Formats `minor`, an amount in minor units such as cents. The number of decimals for each currency comes from
/// ISO 4217.
pub fn format(minor: i64, currency: &str) -> String {
    let Some(known) = Currency::from_code(currency) else {
        return format!("{minor} minor units of {currency}");
    };
    let Some(decimals @ 1..) = known.exponent() else { return format!("{minor} {currency}") };
    let (amount, unit) = (minor.unsigned_abs(), 10_u64.pow(decimals.into()));
    let sign = if minor < 0 { "-" } else { "" };
    format!("{sign}{}.{:0width$} {currency}", amount / unit, amount % unit, width = decimals.into())
}

#[cfg(test)]
mod tests {
    use super::format;

    #[test]
    fn money_is_formatted_with_the_number_of_decimals_that_its_currency_uses() {
        assert_eq!(format(1000, "JPY"), "1000 JPY");
        assert_eq!(format(1250, "KWD"), "1.250 KWD");
        assert_eq!(format(405, "EUR"), "4.05 EUR");
        assert_eq!(format(-5, "EUR"), "-0.05 EUR");
        assert_eq!(format(7, "ZZZ"), "7 minor units of ZZZ");
    }
}
